//! Groups of machines on a network that loses, repeats and reorders messages, with disks that lose unsynced writes.

mod degraded;
mod group;
mod leases;
mod sleeping;
mod torn;

use super::*;
use group::{Group, node};

const SEEDS: u64 = 300;

#[test]
fn groups_stay_safe_under_faults_and_reach_their_target() {
    let (mut committed, mut terms, mut restarts) = (0, 0, 0);
    for seed in 0..SEEDS {
        let mut group = Group::found(seed, &[0, 1, 2]);
        (0..3000).for_each(|_| group.disturb());
        group.heal();
        let leader =
            group.leader().unwrap_or_else(|| panic!("seed {seed} has no leader:\n{}", group.describe()));
        let target = group.desired.target.clone();
        assert_eq!(Some(&node(leader)), target.first(), "seed {seed}");
        let voters = group.raft(leader).log().voters();
        assert!(
            voters.members.len() == target.len() && target.iter().all(|node| voters.has_node(*node)),
            "seed {seed}"
        );
        let id = group.propose(leader).expect("the leader accepts changes");
        group.run(3);
        assert_eq!(group.committed.get(&id.index), Some(&id), "seed {seed}");
        (committed, terms, restarts) = (committed + id.index, terms + id.term, restarts + group.restarts);
    }
    assert!(
        committed > 20 * SEEDS && terms > 3 * SEEDS && restarts > SEEDS / 4,
        "{committed} {terms} {restarts}"
    );
}

#[test]
fn commit_index_of_a_busy_leader_travels_with_its_next_entry() {
    let mut group = Group::found(1, &[0, 1, 2]);
    group.run(5);
    for lag in [0, 1, 1] {
        let id = group.propose(0).expect("the leader accepts changes");
        group.drain();
        assert_eq!(group.raft(1).commit(), id.index - lag);
    }
    group.input(0, Input::NoticePauseEnded);
    group.drain();
    assert_eq!(group.raft(1).commit(), group.raft(0).commit());
}

#[test]
fn leader_that_is_cut_off_confirms_no_round() {
    let mut group = Group::found(1, &[0, 1, 2]);
    group.run(5);
    assert_eq!(group.leader(), Some(0));
    group.cut.insert(0);
    let round = group.raft(0).begin_round();
    group.run(3);
    assert!(group.raft(0).leads_since().is_some() && group.raft(0).confirmed() < round);
    group.run(20);
    assert_eq!(group.raft(0).leader(), None);
    assert!(group.leader().is_some());
}

#[test]
fn late_ticks_end_only_a_lead_that_needs_answers() {
    for (founders, leader) in [(&[0][..], Some(node(0))), (&[0, 1, 2], None)] {
        let mut group = Group::found(1, founders);
        group.run(5);
        for _ in 0..=SILENT_TICKS {
            group.raft(0).handle(Input::Ticked { time_ms: group::TIME_MS }, &mut Vec::new());
        }
        assert_eq!(group.raft(0).leader(), leader);
    }
}

#[test]
fn follower_that_was_cut_off_ends_no_term() {
    let mut group = Group::found(2, &[0, 1, 2]);
    group.run(5);
    let term = group.raft(0).vote().term;
    group.cut.insert(2);
    group.run(100);
    group.cut.clear();
    group.run(5);
    assert_eq!((group.leader(), group.raft(2).vote().term), (Some(0), term));
}

#[test]
fn broken_connection_shortens_the_election() {
    let mut group = Group::found(3, &[0, 1, 2]);
    group.run(5);
    group.cut.insert(0);
    [1, 2].into_iter().for_each(|at| group.input(at, Input::Disconnected(node(0))));
    group.run(4);
    assert!([1, 2].into_iter().any(|at| group.raft(at).leads_since().is_some()));
}

#[test]
fn voter_is_not_removed_in_favour_of_one_that_has_just_died() {
    let mut group = Group::found(1, &[0, 1, 2]);
    group.run(5);
    group.cut.insert(2);
    let (target, epoch) = ([node(0), node(2)].into(), group.desired.epoch + 1);
    group.desire(DesiredVoters { target, epoch, is_moving: true, ..group.desired.clone() });
    group.run(50);
    let id = group.propose(0).expect("the leader accepts changes");
    group.run(3);
    assert_eq!(group.committed.get(&id.index), Some(&id));
    group.cut.clear();
    group.run(20);
    assert!(!group.raft(0).log().voters().has_node(node(1)), "the move ends once the voter is back");
}

#[test]
fn leaving_leader_learns_the_outcome_of_all_its_entries() {
    for slow_ticks in 1..4 {
        let mut group = Group::found(1, &[0, 1, 2]);
        group.run(5);
        let term = group.raft(0).vote().term;
        // The successor, node 3, syncs an entry before a quorum does.
        group.sync_ticks = [slow_ticks, slow_ticks, slow_ticks, 0, slow_ticks];
        group.busy = Some(0);
        let (target, epoch) = ([3, 4, 1].map(node).into(), group.desired.epoch + 1);
        group.desire(DesiredVoters { target, epoch, is_moving: true, ..group.desired.clone() });
        group.run(100);
        assert!(!group.raft(3).log().voters().has_node(node(0)), "the move ends");
        let last_own = group.committed.values().rfind(|id| id.term == term).expect("it has led").index;
        assert!(group.raft(0).commit() >= last_own, "syncs take {slow_ticks} ticks");
    }
}

#[test]
fn large_entry_delays_an_election_by_its_ticks() {
    let mut group = Group::found(3, &[0, 1, 2]);
    group.run(5);
    (0..3).for_each(|at| group.raft(at).extend_election_timeout(30));
    group.cut.insert(0);
    group.run(35);
    assert!((0..3).all(|at| group.raft(at).leader() == Some(node(0))));
    group.run(20);
    assert_eq!(group.raft(0).leader(), None);
    assert!(group.leader().is_some());
}

#[test]
fn large_entry_delays_no_election_after_a_broken_connection() {
    let mut group = Group::found(3, &[0, 1, 2]);
    group.run(5);
    (0..3).for_each(|at| group.raft(at).extend_election_timeout(30));
    group.cut.insert(0);
    [1, 2].into_iter().for_each(|at| group.input(at, Input::Disconnected(node(0))));
    group.run(4);
    assert!([1, 2].into_iter().any(|at| group.raft(at).leads_since().is_some()));
}

/// Node 0 leads and cannot read an entry. Node 1 has that entry and is away, and node 2 lacks it.
fn group_with_a_damaged_leader() -> Group {
    let mut group = Group::found(6, &[0, 1, 2]);
    group.run(5);
    group.cut.insert(2);
    group.propose(0).expect("the leader accepts changes");
    group.run(2);
    group.cut.insert(1);
    group.run(SILENT_TICKS as usize - 1);
    group.raft(0).skip_damage(u64::MAX);
    group.cut.remove(&2);
    group.run(50);
    assert_eq!(group.restarts, 0);
    group
}

#[test]
fn damaged_leader_takes_no_records_while_a_voter_is_away() {
    let mut group = group_with_a_damaged_leader();
    group.cut.clear();
    group.run(50);
    assert_eq!(group.raft(2).applied(), group.raft(0).applied());
}

#[test]
fn damaged_leader_waits_for_no_voter_that_is_given_up() {
    let mut group = group_with_a_damaged_leader();
    group.desire(DesiredVoters { lost: [node(1)].into(), ..group.desired.clone() });
    group.run(50);
    assert_eq!((group.restarts, group.leader()), (1, Some(0)));
}

#[test]
fn majority_of_lost_logs_elects_no_leader() {
    let mut group = Group::found(4, &[0, 1, 2]);
    group.run(5);
    [0, 1].into_iter().for_each(|at| group.lose_log(at));
    group.run(100);
    assert_eq!(group.leader(), None);
    assert!(!group.raft(2).is_stranded(), "only the operator may give up committed entries");
}

#[test]
fn survivor_goes_on_once_the_others_are_given_up() {
    let mut group = Group::found(5, &[0, 1, 2]);
    group.run(5);
    group.cut.extend([0, 1]);
    group.run(50);
    assert_eq!(group.leader(), None);
    group.desire(DesiredVoters {
        target: vec![node(2), node(3)],
        epoch: 2,
        is_moving: true,
        lost: [node(0), node(1)].into(),
    });
    group.run(50);
    assert!(group.leader().is_none() && group.raft(2).is_stranded());
    group.take_over_alone(2);
    group.run(50);
    assert_eq!(group.leader(), Some(2));
    assert_eq!(group.raft(2).log().voters().members.len(), 2);
    assert!(
        group.raft(2).applied().1.revision >= group::TIME_MS * REVISIONS_PER_MS,
        "tokens must not repeat"
    );
}

#[test]
fn entry_of_an_earlier_term_needs_one_of_this_term() {
    let (me, voters) = (Member { node: node(0), generation: 0 }, Voters::founding(&[0, 1, 2].map(node)));
    let mut log = Log::new(Base { voters, ..Base::default() });
    log.push(&Entry { id: EntryId { term: 1, index: 1 }, totals: Totals::default(), body: Body::Empty });
    let (mut raft, effects) =
        (Raft::new(me, (Vote { term: 3, candidate: Some(me) }, log, 0), 0), &mut Vec::new());
    raft.handle(Input::Examined(Health::GOOD), effects);
    raft.begin_to_lead(effects);
    assert!(raft.begin_sync());
    raft.handle(Input::Synced, effects);
    for (synced, commit) in [(1, 0), (2, 2)] {
        let message =
            Message::Appended { is_accepted: true, index: 2, synced, round: 1, health: Health::GOOD };
        raft.handle(Input::Received(node(1), Envelope { term: 3, generation: 0, message }), effects);
        raft.flush(effects);
        assert_eq!(raft.commit(), commit);
    }
}
