//! Groups whose idle replicas sleep.

use super::super::*;
use super::group::{Group, node};

/// Node 0 leads.
fn asleep(seed: u64) -> Group {
    let mut group = Group::found(seed, &[0, 1, 2]);
    group.may_sleep = true;
    group.run(20 + seed as usize % 7);
    assert_eq!(group.sleepers(), 3);
    group
}

#[test]
fn idle_group_sends_nothing_and_serves_at_once() {
    let mut group = asleep(1);
    let delivered = group.delivered;
    group.run(500);
    assert_eq!(group.delivered, delivered);
    let entry = group.propose(0).expect("the leader accepts changes");
    group.run(1);
    assert_eq!(group.committed.get(&entry.index), Some(&entry));
    group.run(15);
    assert_eq!(group.sleepers(), 3);
}

#[test]
fn silence_during_a_sleep_counts_towards_the_election_timeout() {
    for seed in 0..200 {
        let mut group = asleep(seed);
        group.cut.insert(0);
        group.run(SILENT_TICKS as usize + 1);
        assert_eq!(group.raft(0).leader(), None, "seed {seed}");
        group.run(SILENT_TICKS as usize / 2);
        assert!(group.leader().is_some(), "seed {seed}");
    }
}

#[test]
fn short_silence_causes_no_election() {
    for seed in 0..200 {
        let mut group = asleep(seed);
        let entries = group.committed.len();
        group.cut.insert(seed as usize % 3);
        group.run(6);
        group.cut.clear();
        group.run(30);
        assert_eq!((group.committed.len(), group.sleepers()), (entries, 3), "seed {seed}");
    }
}

#[test]
fn follower_that_has_lost_its_log_wakes_the_leader() {
    let mut group = asleep(1);
    group.lose_log(2);
    group.run(SILENT_TICKS as usize);
    assert!(group.raft(0).log().voters().members.contains(&Member { node: node(2), generation: 1 }));
}

#[test]
fn groups_reach_their_target_after_faults_and_then_sleep() {
    for seed in 0..60 {
        let mut group = asleep(seed);
        for _ in 0..3 {
            for _ in 0..500 {
                group.disturb();
            }
            group.heal();
            group.desire(DesiredVoters { is_moving: false, ..group.desired.clone() });
            group.run(20);
            assert_eq!(group.leader().map(node), group.desired.target.first().copied(), "seed {seed}");
            assert_eq!(group.sleepers(), group.desired.target.len(), "seed {seed}");
        }
    }
}
