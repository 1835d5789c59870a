//! Judges the schedule, on the node that follows it. The command line and the dashboard show these sentences.

use std::collections::BTreeSet;
use std::time::Duration;

use humantime::format_duration;
use slipring_model::BucketId;
use slipring_node::backup_schedule::Problem;
use slipring_ring::{BackupSchedule, Backups};

use super::archiving::Archived;
use crate::error::time;

/// The archive is late if it ends more milliseconds ago. A healthy one ends at most about twelve seconds ago.
const LAG_MS_MAX: u64 = 30_000;
/// A backup is overdue after two intervals and this many milliseconds, as for the alert `SlipringBackupOld`.
const BACKUP_MS: u64 = 3_600_000;
/// The most buckets that one sentence names.
const NAMED_MAX: usize = 8;

/// All that the judgement depends on.
pub(super) struct Facts<'f> {
    pub(super) schedule: &'f BackupSchedule,
    pub(super) backups: &'f Backups,
    pub(super) archived: &'f Archived,
    pub(super) no_throttle: bool,
    /// The short id of this node.
    pub(super) node: String,
    pub(super) name_of: &'f dyn Fn(BucketId) -> Option<String>,
    pub(super) now_ms: u64,
}

impl Facts<'_> {
    pub(super) fn problems(&self) -> Vec<Problem> {
        [self.of_target(), self.of_shards(), self.of_gap(), self.of_age()].into_iter().flatten().collect()
    }

    fn of_target(&self) -> Option<Problem> {
        let Self { archived, node, .. } = self;
        if let Some((_, error)) = archived.failure.as_ref().filter(|(failed, _)| failed == self.schedule) {
            let message = format!("the archive of logs is FAILING on node {node}: {error}");
            return Some(Problem::new("failing", message));
        }
        let lag_ms = self.now_ms.saturating_sub(archived.until_ms?);
        let slowed = archived.pace.slowed.iter().filter(|(_, until)| until.elapsed().is_zero());
        if let Some(buckets) = self.named(slowed.map(|(bucket, _)| *bucket)) {
            let effect = match self.no_throttle {
                true => {
                    format!("the archive of {buckets} will get a gap; use a faster target, or write less")
                }
                false => format!(
                    "writes to {buckets} are SLOWED to that pace; use a faster target, or accept gaps with --no-throttle"
                ),
            };
            let message = format!(
                "the archive of logs is {} behind, because {} stores only {:.1} MB/s, so {effect}",
                seconds(lag_ms),
                self.schedule.target,
                archived.pace.bytes_per_second as f64 / 1e6
            );
            return Some(Problem::new("slow", message));
        }
        (lag_ms > LAG_MS_MAX && archived.unread.is_empty()).then(|| {
            let message = format!(
                "the archive of logs is {} behind; check that node {node} reaches {}",
                seconds(lag_ms),
                self.schedule.target
            );
            Problem::new("late", message)
        })
    }

    fn of_shards(&self) -> Option<Problem> {
        let (_, error) = self.archived.unread.first()?;
        let buckets = self.named(self.archived.unread.iter().map(|(bucket, _)| *bucket))?;
        Some(Problem::new("failing", format!("the archive cannot read the logs of {buckets}: {error}")))
    }

    fn of_gap(&self) -> Option<Problem> {
        let due_ms = self.archived.backup_due_ms?;
        // Before its first backup, a schedule has nothing in which there could be a gap.
        (self.backups.scheduled_ms? < due_ms).then(|| {
            let message = format!(
                "the log of a bucket is new or has a GAP, so its latest writes cannot be restored until the backup that is due \
                 at {} has ended",
                time(due_ms)
            );
            Problem::new("gap", message)
        })
    }

    fn of_age(&self) -> Option<Problem> {
        let age_ms = self.now_ms.saturating_sub(self.backups.scheduled_ms.unwrap_or(self.schedule.since_ms));
        (age_ms > self.schedule.every_ms.saturating_mul(2).saturating_add(BACKUP_MS)).then(|| {
            let message = format!(
                "the schedule has finished no complete backup for {}; see the log of node {}",
                seconds(age_ms),
                self.node
            );
            Problem::new("old", message)
        })
    }

    /// `None` without any bucket.
    fn named(&self, buckets: impl Iterator<Item = BucketId>) -> Option<String> {
        let mut names: Vec<String> =
            buckets.collect::<BTreeSet<_>>().into_iter().filter_map(self.name_of).collect();
        let noun = if names.len() == 1 { "bucket" } else { "buckets" };
        if names.len() > NAMED_MAX {
            let more = names.drain(NAMED_MAX..).count();
            names.push(format!("and {more} more"));
        }
        (!names.is_empty()).then(|| format!("the {noun} {}", names.join(", ")))
    }
}

fn seconds(ms: u64) -> String {
    format_duration(Duration::from_secs(ms / 1_000)).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::archiver::Pace;

    const NOW_MS: u64 = 100 * BACKUP_MS;

    fn schedule() -> BackupSchedule {
        BackupSchedule { target: "/a".to_owned(), every_ms: BACKUP_MS, keep: 2, key_file: None, since_ms: 0 }
    }

    fn judged(archived: &Archived, scheduled_ms: u64, no_throttle: bool) -> String {
        let facts = Facts {
            schedule: &schedule(),
            backups: &Backups { scheduled_ms: Some(scheduled_ms), ..Backups::default() },
            archived,
            no_throttle,
            node: "one".to_owned(),
            name_of: &|bucket| Some(format!("db{}", bucket.0)),
            now_ms: NOW_MS,
        };
        facts.problems().iter().map(|problem| format!("{}: {}\n", problem.kind, problem.message)).collect()
    }

    #[test]
    fn each_trouble_is_named_with_its_cause() {
        let healthy = || Archived {
            until_ms: Some(NOW_MS - 9_000),
            backup_due_ms: Some(NOW_MS - 9),
            ..Archived::default()
        };
        let slow = |until| Archived {
            pace: Pace { slowed: vec![(BucketId(3), until); 2], bytes_per_second: 2_500_000 },
            ..healthy()
        };
        let failed = |schedule| Archived { failure: Some((schedule, "denied".to_owned())), ..healthy() };
        let later = Instant::now() + Duration::from_secs(3_600);
        let earlier = Instant::now() - Duration::from_millis(1);
        let former = BackupSchedule { since_ms: 1, ..schedule() };
        for archived in [Archived::default(), healthy(), slow(earlier), failed(former)] {
            assert_eq!(judged(&archived, NOW_MS, false), "");
        }
        let unread = vec![(BucketId(4), "no leader".to_owned())];
        for (found, expected) in [
            (judged(&failed(schedule()), NOW_MS, false), "FAILING on node one: denied"),
            (judged(&slow(later), NOW_MS, false), "2.5 MB/s, so writes to the bucket db3 are SLOWED"),
            (judged(&slow(later), NOW_MS, true), "the bucket db3 will get a gap"),
            (judged(&Archived { until_ms: Some(NOW_MS - 31_000), ..healthy() }, NOW_MS, false), "late: "),
            (judged(&Archived { unread, ..healthy() }, NOW_MS, false), "the bucket db4: no leader"),
            (judged(&healthy(), NOW_MS - 10, false), "gap: "),
            (judged(&Archived::default(), NOW_MS - 4 * BACKUP_MS, false), "old: "),
        ] {
            assert!(found.contains(expected) && found.lines().count() == 1, "{found}");
        }
    }
}
