//! An exhaustive model of transactions over several Raft groups, under elections, splits and backups.

#[cfg(test)]
mod promises;
#[cfg(test)]
mod protocol;

use promises::{ATOMIC, PROGRESS, SERIAL, WHOLE_BACKUP};
use protocol::{Bug, Keys, Program, Scene};
use stateright::{Checker, HasDiscoveries, Model};

const X: Keys = 1;
const Y: Keys = 2;
const Z: Keys = 4;

fn program(anchor: Keys, reads: Keys, writes: Keys) -> Program {
    Program { anchor, reads, writes }
}

/// Two shards, of which the second may lose `Z`.
fn scene(programs: &[Program]) -> Scene {
    Scene { shards: &[X, Y | Z], split: Some(Z), programs: programs.to_vec(), backup_time: None, bug: None }
}

/// Two transactions change the same keys, and the anchor of the second may move.
fn transfers() -> Scene {
    scene(&[program(X, 0, X | Y | Z), program(Z, X | Z, X | Z)])
}

/// A transaction depends on a key that it only reads. One command changes that key, and a later one reads the result.
fn condition() -> Scene {
    scene(&[program(X, Y, X), program(Y, 0, Y), program(X, X, 0)])
}

/// Each of two transactions reads what the other writes, as in a write skew.
fn skew() -> Scene {
    scene(&[program(X, Z, X), program(Z, X, Z)])
}

/// A transaction without writes, and a single command, read while another one commits.
fn readers() -> Scene {
    scene(&[program(X, 0, X | Z), program(0, X | Z, 0), program(0, Z, 0)])
}

/// The clock of the first shard is ahead, and a later command builds on a transaction.
fn backup(time: u8) -> Scene {
    let programs = [program(X, 0, X), program(X, X, X | Y), program(Z, Y, Z)];
    Scene { backup_time: Some(time), ..scene(&programs) }
}

/// The clock of the participant may run ahead between its prepare and its end.
fn busy_participant() -> Scene {
    let programs = [program(X, 0, X | Y), program(Z, 0, Z), program(Z, 0, Z)];
    Scene { split: None, backup_time: Some(3), ..scene(&programs) }
}

#[test]
fn commit_keeps_its_promises_in_every_order_of_events() {
    for scene in
        [transfers(), condition(), skew(), readers(), backup(1), backup(2), backup(3), busy_participant()]
    {
        let checked = scene.checker().spawn_dfs().join();
        checked.assert_properties();
        assert!(checked.discovery(PROGRESS).is_some());
    }
}

#[test]
fn planted_bugs_are_found() {
    let late_clock = [program(X, 0, X), program(X, 0, X), program(X, 0, X | Y)];
    for (bug, scene, promise) in [
        (Bug::IgnoreLostLock, transfers(), SERIAL),
        (Bug::LoseReadLockInElection, skew(), SERIAL),
        (Bug::ElectionUnlocksPrepared, readers(), SERIAL),
        (Bug::CommitWithoutPrepare, transfers(), ATOMIC),
        (Bug::DenialKeepsLocks, transfers(), ATOMIC),
        (Bug::WriteToParent, skew(), SERIAL),
        (Bug::BackupBetweenParticipants, backup(2), WHOLE_BACKUP),
        (Bug::KeepClock, Scene { split: None, programs: late_clock.into(), ..backup(2) }, WHOLE_BACKUP),
        (Bug::ForgetEarly, busy_participant(), WHOLE_BACKUP),
    ] {
        let finish = HasDiscoveries::AnyOf([promise].into());
        let checked = Scene { bug: Some(bug), ..scene }.checker().finish_when(finish).spawn_bfs().join();
        assert!(checked.discovery(promise).is_some(), "{bug:?}");
    }
}
