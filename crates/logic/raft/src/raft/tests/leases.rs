//! Groups with leases. After each step, the model checks that no holder of a lease has a successor.

use slipring_model::Bug;

use super::super::*;
use super::group::{Group, node};

const SEEDS: u64 = 200;

/// Node 0 leads, and has just obtained a lease.
fn group_with_lease(founders: &[usize]) -> Group {
    let mut group = Group::found(1, founders);
    group.has_leases = true;
    group.run(5);
    assert!(!group.raft(0).holds_lease(), "heartbeats are no promises");
    group.renew_lease(0);
    group.drain();
    assert!(group.raft(0).holds_lease());
    group
}

/// Gives a replica enough ticks that it wants an election, while no time passes.
fn hurry(group: &mut Group, at: usize) {
    for _ in 0..2 * SILENT_TICKS {
        group.input(at, Input::Ticked { time_ms: super::group::TIME_MS });
        group.drain();
    }
}

fn is_caught(bug: Bug, scenario: fn()) -> bool {
    let planted = bug.plant();
    let panic = std::panic::catch_unwind(scenario).err();
    drop(planted);
    panic.is_some_and(|panic| panic.downcast_ref::<&str>() == Some(&"the holder of a lease has a successor"))
}

#[test]
fn leases_stay_safe_under_faults_and_drifting_clocks() {
    let mut steps_with_lease = 0;
    for seed in 0..SEEDS {
        let mut group = Group::found(seed, &[0, 1, 2]);
        group.has_leases = true;
        for _ in 0..3000 {
            group.disturb();
            group.disturb_leases();
            let Some(leader) = group.leader() else { continue };
            let raft = group.raft(leader);
            steps_with_lease += u64::from(raft.holds_lease() && !raft.is_only_voter());
        }
        group.heal();
        assert!(group.leader().is_some(), "seed {seed} has no leader:\n{}", group.describe());
    }
    assert!(steps_with_lease > 100 * SEEDS, "{steps_with_lease}");
}

#[test]
fn lease_ends_without_reads_and_the_group_sleeps() {
    let mut group = group_with_lease(&[0, 1, 2]);
    group.may_sleep = true;
    group.run(30);
    assert_eq!(group.sleepers(), 3);
    assert!(!group.raft(0).holds_lease());
}

#[test]
fn steady_reads_keep_the_lease_with_few_messages() {
    let mut group = group_with_lease(&[0, 1, 2]);
    let before = group.delivered;
    for _ in 0..1000 {
        group.pass_ms(1);
        group.renew_lease(0);
        assert!(group.raft(0).holds_lease());
        group.drain();
    }
    assert!(group.delivered - before <= 12 * 4, "{}", group.delivered - before);
}

#[test]
fn closed_connection_does_not_shorten_a_promise() {
    let mut group = group_with_lease(&[0, 1, 2]);
    group.cut.insert(0);
    for at in [1, 2] {
        group.input(at, Input::Disconnected(node(0)));
        hurry(&mut group, at);
    }
    assert!([1, 2].into_iter().all(|at| group.raft(at).leader().is_none()));
    group.run(4);
    assert!([1, 2].into_iter().any(|at| group.raft(at).leads_since().is_some()));
}

#[test]
fn restarted_follower_keeps_its_promise() {
    fn scenario() {
        let mut group = group_with_lease(&[0, 1, 2]);
        group.cut.insert(0);
        for at in [1, 2] {
            group.restart(at);
        }
        hurry(&mut group, 1);
        assert_eq!(group.raft(1).leader(), None);
    }
    scenario();
    assert!(is_caught(Bug("VoteRightAfterRestart"), scenario));
}

#[test]
fn transfer_ends_the_lease_and_waits_for_no_promise() {
    fn scenario() {
        let mut group = group_with_lease(&[0, 1, 2, 3, 4]);
        group.input(0, Input::Examined(Health { wants_lead: false, ..Health::GOOD }));
        // The old leader never hears of the election.
        group.deaf.insert(0);
        group.drain();
        assert!((1..5).any(|at| group.raft(at).leads_since().is_some()));
        assert!(group.raft(0).leads_since().is_some() && !group.raft(0).holds_lease());
    }
    scenario();
    assert!(is_caught(Bug("LeaseSurvivesTransfer"), scenario));
}
