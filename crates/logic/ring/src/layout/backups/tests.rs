//! The commands that change the state of the backups.

use slipring_model::{ClusterId, Versions};

use super::super::tests::{entry, founded, node};
use super::*;
use crate::{Amendment, NodeEntry, Proposal};

fn schedule(target: &str) -> BackupChange {
    let target = target.to_owned();
    BackupChange::Schedule(Some(BackupSchedule {
        target,
        every_ms: 1_000,
        keep: 2,
        key_file: None,
        since_ms: 0,
    }))
}

fn took(target: &str, started_ms: u64) -> BackupChange {
    BackupChange::Took(TakenBackup { id: "id".to_owned(), target: target.to_owned(), started_ms })
}

fn failed() -> BackupChange {
    BackupChange::Failed(FailedBackup { at_ms: 5, message: "no room".to_owned() })
}

fn restoring(backup: &str, next: u64) -> Restoring {
    Restoring {
        is_served: false,
        backup: backup.to_owned(),
        source: "old".to_owned(),
        at_ms: None,
        next: Some(next),
        starts: 1,
    }
}

fn begin(name: &str, number: u32, backup: &str) -> BackupChange {
    let (name, policy) = (name.parse().expect("a name"), BucketPolicy::durable());
    BackupChange::Begin { name, policy, number, restoring: restoring(backup, 0) }
}

/// Applies a change that must succeed, and must make one new epoch.
fn change(layout: &mut Layout, change: &BackupChange) {
    let epoch = layout.epoch() + 1;
    assert_eq!(layout.change_backups(epoch, change), Ok(Applied::Changed { epoch }));
    assert_eq!(layout.epoch(), epoch);
}

/// Applies a change that must be refused without an effect.
fn refuse(layout: &mut Layout, change: &BackupChange) {
    let before = layout.clone();
    assert!(layout.change_backups(before.epoch() + 1, change).is_err(), "{change:?}");
    assert_eq!(*layout, before);
}

fn number(layout: &Layout, name: &str) -> BucketId {
    layout.bucket_named(name).expect("the bucket exists").0
}

#[test]
fn only_a_backup_to_its_target_counts_for_the_schedule() {
    let mut layout = founded();
    for (step, scheduled_ms, has_failed) in [
        (failed(), None, false),
        (schedule("/a"), None, false),
        (failed(), None, true),
        (took("/b", 6), None, true),
        (took("/a", 7), Some(7), false),
        (failed(), Some(7), true),
        (schedule("/a"), Some(7), false),
        (schedule("/b"), None, false),
        (took("/b", 8), Some(8), false),
        (failed(), Some(8), true),
        (BackupChange::Schedule(None), None, false),
    ] {
        change(&mut layout, &step);
        let backups = layout.backups();
        assert_eq!((backups.scheduled_ms, backups.failure.is_some()), (scheduled_ms, has_failed), "{step:?}");
    }
    assert_eq!(layout.backups().last.as_ref().map(|last| last.started_ms), Some(8));
}

#[test]
fn restored_bucket_gets_its_number_unless_that_is_used() {
    let mut layout = founded();
    for (name, wanted, given) in
        [("a", 7, 7), ("b", 7, 8), ("c", 3, 9), ("d", u32::MAX, 10), ("default", 20, 0)]
    {
        change(&mut layout, &begin(name, wanted, "one"));
        assert_eq!(number(&layout, name), BucketId(given));
    }
    assert_eq!(layout.backups().restores.len(), 5);
}

#[test]
fn bucket_has_one_restore_until_its_end() {
    let mut layout = founded();
    change(&mut layout, &begin("a", 0, "one"));
    change(&mut layout, &begin("b", 0, "one"));
    let (a, b) = (number(&layout, "a"), number(&layout, "b"));
    change(&mut layout, &BackupChange::Progress(a, restoring("one", 50)));
    change(&mut layout, &begin("a", 0, "one"));
    assert_eq!(
        layout.backups().restores.get(&a),
        Some(&restoring("one", 50)),
        "a repetition keeps the progress"
    );
    refuse(&mut layout, &begin("a", 0, "two"));
    refuse(&mut layout, &BackupChange::Progress(a, restoring("two", 60)));
    change(&mut layout, &BackupChange::End(vec![a]));
    assert_eq!(Vec::from_iter(layout.backups().restores.keys()), [&b]);
    refuse(&mut layout, &BackupChange::Progress(a, restoring("one", 60)));
}

#[test]
fn deletion_of_a_bucket_ends_its_restore() {
    let mut layout = founded();
    change(&mut layout, &begin("a", 0, "one"));
    layout.apply(9, &crate::Command::DeleteBucket { name: "a".parse().expect("a name") }).expect("deleted");
    assert!(layout.backups().is_empty());
}

#[test]
fn long_text_is_refused() {
    let (mut layout, long) = (founded(), "x".repeat(TEXT_BYTES_MAX + 1));
    for step in [schedule(&long), took(&long, 1), begin("a", 0, &long)] {
        refuse(&mut layout, &step);
    }
    change(&mut layout, &schedule(&"x".repeat(TEXT_BYTES_MAX)));
}

#[test]
fn options_wait_for_the_upgrade_and_end_with_their_schedule() {
    let BackupChange::Schedule(Some(plain)) = schedule("/a") else { unreachable!() };
    let options = ScheduleOptions { keep_within_ms: Some(9), no_throttle: true };
    let proposal = Proposal::Amendment(Amendment::Schedule { schedule: plain, options, author: None });
    let founded_with =
        |versions| Layout::found(ClusterId([1; 16]), 2, (node(1), NodeEntry { versions, ..entry(1, "a") }));
    let newest = Versions { oldest: 13, newest: 14 };

    let mut held = founded_with(newest.held());
    assert!(held.apply_proposal(9, &proposal).is_err());
    assert!(held.backups().schedule.is_none() && held.schedule_options().is_default());

    for next in [schedule("/a"), BackupChange::Schedule(None)] {
        let mut layout = founded_with(newest);
        layout.apply_proposal(9, &proposal).expect("all members support it");
        change(&mut layout, &took("/a", 7));
        assert_eq!((layout.schedule_options(), layout.backups().scheduled_ms), (options, Some(7)));
        change(&mut layout, &next);
        assert!(layout.schedule_options().is_default());
    }
}
