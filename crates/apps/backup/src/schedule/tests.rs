//! The times of the schedule, and its limit on hung targets.

use slipring_model::BucketId;
use slipring_ring::Restoring;

use super::*;

const HOUR_MS: u64 = 3_600_000;
const NOW_MS: u64 = 100 * HOUR_MS;

fn every(every_ms: u64) -> Backups {
    let schedule = BackupSchedule { target: "/a".to_owned(), every_ms, keep: 2, key_file: None, since_ms: 0 };
    Backups { schedule: Some(schedule), ..Backups::default() }
}

fn is_due(backups: &Backups) -> bool {
    due(backups, None, NOW_MS).is_some()
}

#[test]
fn backup_is_due_at_once_and_after_each_interval() {
    let after = |last_ms| Backups { scheduled_ms: Some(last_ms), ..every(HOUR_MS) };
    assert!(!is_due(&Backups::default()));
    assert_eq!(due(&every(HOUR_MS), None, NOW_MS), every(HOUR_MS).schedule);
    assert!(!is_due(&after(NOW_MS - HOUR_MS + 1)) && is_due(&after(NOW_MS - HOUR_MS)));
    assert!(!is_due(&after(NOW_MS + 1)), "the clock of the former leader was a little ahead");
    assert!(is_due(&after(NOW_MS + 50 * HOUR_MS)), "a wrong clock stops no backups");
}

#[test]
fn log_that_begins_anew_gets_one_backup() {
    let backups = Backups { scheduled_ms: Some(NOW_MS - 9), ..every(HOUR_MS) };
    let is_due = |wanted_ms| due(&backups, Some(wanted_ms), NOW_MS).is_some();
    assert_eq!([NOW_MS - 9, NOW_MS - 8, NOW_MS, NOW_MS + 1].map(is_due), [false, true, true, false]);
}

#[test]
fn failure_waits_for_the_retry_or_a_shorter_interval() {
    let failed = |every_ms, ago_ms| Backups {
        failure: Some(FailedBackup { at_ms: NOW_MS - ago_ms, message: String::new() }),
        ..every(every_ms)
    };
    assert!(!is_due(&failed(HOUR_MS, RETRY_MS - 1)) && is_due(&failed(HOUR_MS, RETRY_MS)));
    assert!(!is_due(&failed(1_000, 999)) && is_due(&failed(1_000, 1_000)));
}

#[test]
fn no_backup_is_due_during_a_restore() {
    let restoring = Restoring {
        backup: String::new(),
        source: String::new(),
        at_ms: None,
        next: None,
        starts: 0,
        is_served: false,
    };
    assert!(!is_due(&Backups { restores: [(BucketId(2), restoring)].into(), ..every(HOUR_MS) }));
}

#[tokio::test]
async fn hung_folder_keeps_one_thread_and_gets_no_later_write() {
    let (folder, mut watchdog) = (tempfile::tempdir().expect("a folder"), Watchdog::of("backup"));
    let (path, pipe) = (folder.path().to_owned(), folder.path().join("pipe"));
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().expect("it runs").success());
    let read_and_write = move |pulse| {
        let target = Target::folder(&path)?.watched(pulse);
        std::fs::read(path.join("pipe")).expect("a writer comes");
        target.put("late", b"")
    };
    let failure = watchdog.run("/a", Duration::from_secs(1), read_and_write).await.expect_err("it hangs");
    assert!(failure.to_string().contains("no progress for 1s"), "{failure}");
    let failure = watchdog.run("/a", PATIENCE, |_| Ok(())).await.expect_err("it gets no second thread");
    assert!(failure.to_string().contains("still hangs"), "{failure}");
    watchdog.run("/b", PATIENCE, |_| Ok(())).await.expect("another target works");

    std::fs::write(&pipe, b"").expect("the reader waits");
    while watchdog.run("/a", PATIENCE, |_| Ok(())).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!folder.path().join("late").exists());
}

#[tokio::test]
async fn slow_backup_with_progress_outlasts_the_limit() {
    let slow = |pulse: Pulse| {
        for _ in 0..50 {
            std::thread::sleep(Duration::from_millis(50));
            pulse.beat()?;
        }
        Err::<(), _>(Error::Refused("its own end".to_owned()))
    };
    let failure = Watchdog::of("backup").run("/a", Duration::from_secs(2), slow).await.expect_err("it fails");
    assert_eq!(failure.to_string(), "its own end");
}
