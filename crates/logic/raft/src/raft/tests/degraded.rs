//! Groups with slow disks, slow links, a restored disk or a damaged leader.

use super::super::*;
use super::group::{Group, node};

const FILLING: Health = Health { is_whole: false, has_room: true, wants_lead: false };

/// Node 0 leads.
fn group(seed: u64) -> Group {
    let mut group = Group::found(seed, &[0, 1, 2]);
    group.run(5);
    group
}

fn await_leader(group: &mut Group, among: &[usize], ticks: u64) -> Option<usize> {
    (0..ticks).find_map(|_| {
        group.run(1);
        among.iter().copied().find(|at| group.raft(*at).accepts_changes())
    })
}

fn write(group: &mut Group, leader: usize, count: u64) {
    for _ in 0..count {
        group.propose(leader).expect("the leader accepts changes");
        group.run(1);
    }
}

#[test]
fn slow_disks_and_links_elect_one_lasting_leader() {
    for seed in 0..240 {
        let mut group = group(seed);
        let sync_ticks = [8, 20, 40, 100][seed as usize % 4];
        group.sync_ticks = [sync_ticks; 5];
        group.sync_ticks[seed as usize % 3] = 0;
        group.delay_ticks = [0, 1, 2, 4, 8][seed as usize % 5];
        group.cut.insert(0);
        // A split vote costs two syncs, the election two, and the first entry two.
        let limit = 30 + 6 * sync_ticks + 30 * group.delay_ticks;
        let leader = await_leader(&mut group, &[1, 2], limit).unwrap_or_else(|| panic!("seed {seed}"));
        let vote = group.raft(leader).vote();
        group.run(200);
        assert_eq!((group.leader(), group.raft(leader).vote()), (Some(leader), vote), "seed {seed}");
    }
}

#[test]
fn heartbeats_keep_the_leader_and_confirm_reads_while_entries_travel() {
    let mut group = group(1);
    let vote = group.raft(0).vote();
    group.data_ticks = 100;
    let entry = group.propose(0).expect("the leader accepts changes");
    group.run(50);
    let round = group.raft(0).begin_round();
    group.run(3);
    assert!(group.raft(0).confirmed() >= round && group.raft(0).commit() < entry.index);
    group.run(50);
    assert_eq!((group.raft(0).vote(), group.raft(0).commit()), (vote, entry.index));
}

#[test]
fn keepalives_of_busy_replicas_prevent_elections_and_confirm_no_read() {
    let mut group = group(1);
    group.cut.extend([0, 1, 2]);
    let round = group.raft(0).begin_round();
    for _ in 0..100 {
        for (from, to) in [(0, 1), (1, 0)] {
            let (receivers, envelope) = group.raft(from).keepalive().expect("node 0 leads");
            assert!(receivers.contains(&node(to)));
            group.input(to, Input::Received(node(from), envelope));
        }
        group.run(1);
    }
    assert!(group.raft(0).confirmed() < round);
}

#[test]
fn history_after_a_restored_disk_replaces_the_forgotten_one() {
    for seed in 0..120 {
        let mut group = group(seed);
        let snapshot = group.disk(1);
        group.cut.insert(2);
        // The forgotten history has fewer, as many or more terms and entries than the later one.
        for _ in 0..seed % 3 {
            group.input(0, Input::Suspended);
            await_leader(&mut group, &[0], 100).expect("node 0 is preferred");
        }
        write(&mut group, 0, 3);
        group.cut = [0, 1].into();
        group.run(30);
        group.restore(1, snapshot);
        group.cut.remove(&1);
        let leader = await_leader(&mut group, &[1, 2], 100).expect("a majority is up");
        write(&mut group, leader, 1 + 2 * (seed % 5));
        for (at, bit) in [(0, 1), (leader, 2)] {
            if seed & bit != 0 {
                group.compact(at);
            }
        }
        let revision = group.raft(leader).applied().1.revision;
        group.cut.clear();
        group.run(100);
        assert_eq!((group.leader(), group.restarts), (Some(0), 1), "seed {seed}");
        assert!((0..3).all(|at| group.raft(at).applied().1.revision == revision), "seed {seed}");
    }
}

#[test]
fn damaged_leader_does_not_count_on_a_voter_that_has_just_died() {
    let mut group = group(1);
    group.cut.insert(2);
    write(&mut group, 0, 1);
    group.raft(0).skip_damage(u64::MAX);
    group.cut = [1].into();
    group.run(50);
    assert_eq!(group.restarts, 0);
}

#[test]
fn damaged_leader_lets_a_filling_voter_pass_entries_to_the_last_sound_copy() {
    let mut group = group(1);
    group.cut.insert(2);
    write(&mut group, 0, 1);
    group.input(1, Input::Examined(FILLING));
    group.run(1);
    group.raft(0).skip_damage(u64::MAX);
    group.input(0, Input::Examined(Health { wants_lead: false, ..Health::GOOD }));
    group.cut.clear();
    group.run(100);
    assert_eq!((group.leader(), group.restarts), (Some(2), 0));
}
