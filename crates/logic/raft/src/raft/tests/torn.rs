//! Groups whose logs end at torn writes, and at damaged ones that look the same.

use slipring_model::Bug;

use super::super::*;
use super::group::{Group, node};

const SEEDS: u64 = 200;

/// Node 0 has committed an entry with node 1, which has then lost it. Node 2 is cut off, and never had it.
fn group_with_one_copy(seed: u64) -> (Group, EntryId) {
    let mut group = Group::found(seed, &[0, 1, 2]);
    group.run(5);
    group.cut.insert(2);
    let id = group.propose(0).expect("the leader accepts changes");
    group.run(1);
    assert_eq!(group.committed.get(&id.index), Some(&id));
    group.lose_last_sync(1);
    assert!(group.raft(1).log().last() < id);
    (group, id)
}

fn assert_commits(group: &mut Group) {
    let leader = group.leader().unwrap_or_else(|| panic!("no leader:\n{}", group.describe()));
    let id = group.propose(leader).expect("the leader accepts changes");
    group.run(3);
    assert_eq!(group.committed.get(&id.index), Some(&id));
}

/// Whether a random history keeps all promises. A broken one prints its message.
fn survives_faults(seed: u64) -> bool {
    std::panic::catch_unwind(|| {
        let mut group = Group::found(seed, &[0, 1, 2]);
        for _ in 0..3000 {
            group.disturb();
            group.disturb_tails();
        }
        group.heal();
        assert_commits(&mut group);
    })
    .is_ok()
}

#[test]
fn groups_keep_committed_entries_while_tails_are_torn_and_damaged() {
    assert_eq!((0..SEEDS).find(|seed| !survives_faults(*seed)), None);
}

#[test]
fn replica_that_trusts_a_torn_log_is_caught() {
    let planted = Bug("TrustTornLog").plant();
    let is_caught = !(0..10 * SEEDS).all(survives_faults);
    drop(planted);
    assert!(is_caught);
}

#[test]
fn group_waits_for_the_last_copy_of_an_entry() {
    for seed in 0..20 {
        let (mut group, id) = group_with_one_copy(seed);
        group.tear(0);
        group.cut = [0].into();
        group.run(100);
        assert_eq!(group.leader(), None);
        group.cut.clear();
        group.run(30);
        assert_commits(&mut group);
        assert!((0..3).all(|at| group.raft(at).log().has(id) && !group.raft(at).is_in_doubt()));
    }
}

/// Node 1 starts from a copy. Node 2 has followed a later term than that copy, but lacks the last committed entry.
fn keeps_entry_beside_a_copy(seed: u64) -> bool {
    let mut group = Group::found(seed, &[0, 1, 2]);
    group.run(5);
    let copy = group.copy(1);
    group.restart(0);
    group.run(50);
    assert_commits(&mut group);
    group.cut.insert(2);
    group.run(50);
    let leader = group.leader().expect("two nodes elect one");
    let id = group.propose(leader).expect("the leader accepts changes");
    group.run(3);
    assert_eq!(group.committed.get(&id.index), Some(&id));

    group.start_copy(1, copy);
    group.cut = [0].into();
    let waits = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        group.run(100);
        group.leader().is_none()
    }));
    if !waits.unwrap_or(false) {
        return false;
    }
    group.cut.clear();
    group.run(50);
    assert_commits(&mut group);
    (0..3).all(|at| group.raft(at).log().has(id) && !group.raft(at).is_in_doubt())
}

#[test]
fn copy_waits_for_all_other_voters() {
    assert!((0..20).all(keeps_entry_beside_a_copy));
    let _planted = Bug("TrustCopiedLog").plant();
    assert!(!keeps_entry_beside_a_copy(0));
}

#[test]
fn leader_mends_the_log_without_an_election() {
    let (mut group, id) = group_with_one_copy(1);
    group.run(5);
    assert!(!group.raft(1).is_in_doubt());
    assert_eq!(group.raft(1).log().last(), id);
}

#[test]
fn former_leader_needs_no_third_voter() {
    let (mut group, id) = group_with_one_copy(2);
    group.cut.insert(1);
    group.run(50);
    assert_eq!(group.leader(), None);
    group.cut.remove(&1);
    group.run(30);
    assert_commits(&mut group);
    assert!(group.raft(1).log().has(id));
}

#[test]
fn group_starts_after_all_logs_are_torn() {
    for founders in [&[0][..], &[0, 1], &[0, 1, 2], &[0, 1, 2, 3, 4]] {
        let mut group = Group::found(3, founders);
        group.run(5);
        group.propose(0).expect("the leader accepts changes");
        for at in founders {
            group.tear(*at);
        }
        group.run(30);
        assert_commits(&mut group);
    }
}

#[test]
fn doubt_waits_for_no_voter_that_is_given_up() {
    let mut group = Group::found(4, &[0, 1, 2]);
    group.run(5);
    group.cut.insert(0);
    group.tear(1);
    group.run(50);
    assert_eq!(group.leader(), None);
    group.desire(DesiredVoters { lost: [node(0)].into(), ..group.desired.clone() });
    group.run(30);
    assert_commits(&mut group);
}

#[test]
fn damage_to_the_last_sync_takes_no_vote() {
    let keeps_vote = |bug: Option<Bug>| {
        let mut group = Group::found(5, &[0, 1, 2]);
        group.run(5);
        group.cut.insert(1);
        let planted = bug.map(Bug::plant);
        let term = group.raft(1).vote().term + 1;
        let message = Message::Vote { last: group.raft(1).log().last(), is_pre_vote: false };
        group.input(1, Input::Received(node(2), Envelope { term, generation: 0, message }));
        group.run(1);
        drop(planted);
        group.lose_last_sync(1);
        group.raft(1).vote() == Vote { term, candidate: Some(group.raft(2).me()) }
    };
    assert!(keeps_vote(None));
    assert!(!keeps_vote(Some(Bug("VoteBeforeMark"))));
}
