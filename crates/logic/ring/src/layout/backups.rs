//! The facts about backups that every node must know: the schedule, the last outcomes, and the restores that have not ended.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, BucketName, BucketPolicy};

use super::{Applied, Layout, Refused};

/// The most bytes of each text.
const TEXT_BYTES_MAX: usize = 4096;
/// A restore gives no bucket a higher number, so that numbers never run out.
const NUMBER_MAX: u32 = 1 << 24;

/// The state of a cluster's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    /// The schedule.
    pub schedule: Option<BackupSchedule>,
    /// The last good backup, to any target.
    pub last: Option<TakenBackup>,
    /// The start of the last good backup to the target of the schedule, in Unix milliseconds.
    pub scheduled_ms: Option<u64>,
    /// The last failure of the schedule, unless a backup to its target has succeeded since.
    pub failure: Option<FailedBackup>,
    /// The buckets that a restore has begun to fill.
    pub restores: BTreeMap<BucketId, Restoring>,
}

/// The backups that the cluster takes by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// A folder of the nodes, or a place in S3.
    pub target: String,
    /// The time from the start of one backup to that of the next.
    pub every_ms: u64,
    /// The number of full backups that stay, with their increments.
    pub keep: u32,
    /// The file on the nodes with the key that encrypts the backups.
    pub key_file: Option<String>,
    /// The Unix millisecond at which it was set.
    pub since_ms: u64,
}

/// The settings of a schedule that [`BackupSchedule`] cannot express.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleOptions {
    /// The schedule keeps the backups and logs that restore any moment of this time.
    pub keep_within_ms: Option<u64>,
    /// Whether the archive gets a gap instead of slowing writers that outrun the target.
    pub no_throttle: bool,
}

/// A good backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenBackup {
    /// Its id.
    pub id: String,
    /// Its target.
    pub target: String,
    /// The Unix millisecond of its start.
    pub started_ms: u64,
}

/// A backup that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedBackup {
    /// The Unix millisecond of the failure.
    pub at_ms: u64,
    /// Its cause.
    pub message: String,
}

/// The restore of one bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoring {
    /// The id of the backup.
    pub backup: String,
    /// The name of the bucket in the backup.
    pub source: String,
    /// The moment to restore, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// All keys before this position are written. `None` if all keys are.
    pub next: Option<u64>,
    /// [`Layout::starts`] before the first of these keys. After another start, a node may have lost some.
    pub starts: u64,
    /// Whether a strong bucket answers requests during the restore, because its application fills it with them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_served: bool,
}

/// A change of [`Backups`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupChange {
    /// Sets or ends the schedule.
    Schedule(Option<BackupSchedule>),
    /// Notes a good backup.
    Took(TakenBackup),
    /// Notes a failure of the schedule.
    Failed(FailedBackup),
    /// Begins a restore, and creates the bucket if it is missing.
    Begin {
        /// The name of the bucket.
        name: BucketName,
        /// The policy of a new bucket.
        policy: BucketPolicy,
        /// The id of a new bucket, unless the cluster has used it. Before protocol version 13, Redis clients select buckets by id.
        number: u32,
        /// The restore.
        restoring: Restoring,
    },
    /// Notes the progress of a restore.
    Progress(BucketId, Restoring),
    /// Ends the restores of some buckets.
    End(Vec<BucketId>),
}

impl Backups {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn is_scheduled(&self, target: &str) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| schedule.target == target)
    }
}

impl ScheduleOptions {
    /// Whether every release can follow a schedule with these options.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Restoring {
    /// Whether both restore the same data.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.backup, &self.source, self.at_ms) == (&other.backup, &other.source, other.at_ms)
    }
}

impl BackupChange {
    fn texts(&self) -> Vec<&String> {
        match self {
            Self::Schedule(Some(schedule)) => schedule.key_file.iter().chain([&schedule.target]).collect(),
            Self::Took(taken) => vec![&taken.id, &taken.target],
            Self::Failed(failure) => vec![&failure.message],
            Self::Begin { restoring, .. } | Self::Progress(_, restoring) => {
                vec![&restoring.backup, &restoring.source]
            }
            Self::Schedule(None) | Self::End(_) => Vec::new(),
        }
    }
}

impl Layout {
    /// The state of the backups.
    #[must_use]
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    /// The options of the schedule.
    #[must_use]
    #[inline]
    pub fn schedule_options(&self) -> ScheduleOptions {
        self.schedule_options
    }

    /// A number that changes whenever a member starts, joins or leaves.
    #[must_use]
    pub fn starts(&self) -> u64 {
        self.nodes.values().fold(0, |sum: u64, node| sum.wrapping_add(node.boot ^ node.incarnation))
    }

    pub(super) fn set_schedule(
        &mut self,
        index: u64,
        schedule: &BackupSchedule,
        options: ScheduleOptions,
    ) -> Result<Applied, Refused> {
        let applied = self.change_backups(index, &BackupChange::Schedule(Some(schedule.clone())))?;
        self.schedule_options = options;
        Ok(applied)
    }

    pub(super) fn change_backups(&mut self, index: u64, change: &BackupChange) -> Result<Applied, Refused> {
        if change.texts().iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            return Err(Refused::Impossible(format!(
                "a target or a path has at most {TEXT_BYTES_MAX} bytes"
            )));
        }
        let (epoch, backups) = (self.epoch + 1, &mut self.backups);
        match change {
            BackupChange::Schedule(schedule) => {
                let is_same =
                    schedule.as_ref().is_some_and(|schedule| backups.is_scheduled(&schedule.target));
                backups.scheduled_ms = backups.scheduled_ms.filter(|_| is_same);
                (backups.schedule, backups.failure) = (schedule.clone(), None);
                self.schedule_options = ScheduleOptions::default();
            }
            BackupChange::Took(taken) => {
                if backups.is_scheduled(&taken.target) {
                    (backups.scheduled_ms, backups.failure) = (Some(taken.started_ms), None);
                }
                backups.last = Some(taken.clone());
            }
            BackupChange::Failed(failure) => {
                backups.failure = backups.schedule.as_ref().map(|_| failure.clone())
            }
            BackupChange::Begin { name, policy, number, restoring } => {
                if self.bucket_named(&name.to_string()).is_none() {
                    self.next_bucket = self.next_bucket.max(if *number <= NUMBER_MAX { *number } else { 0 });
                    self.create_bucket(index, name, policy)?;
                }
                let (bucket, _) = self.bucket_named(&name.to_string()).expect("it exists now");
                self.check_not_converting(bucket)?;
                if !self
                    .backups
                    .restores
                    .entry(bucket)
                    .or_insert_with(|| restoring.clone())
                    .is_same(restoring)
                {
                    return Err(Refused::Impossible(format!("another restore fills the bucket {name}")));
                }
            }
            BackupChange::Progress(bucket, restoring) => {
                let known = backups.restores.get_mut(bucket).filter(|known| known.is_same(restoring));
                *known.ok_or_else(|| Refused::Impossible("the restore has ended".to_owned()))? =
                    restoring.clone();
            }
            BackupChange::End(buckets) => backups.restores.retain(|bucket, _| !buckets.contains(bucket)),
        }
        self.epoch = epoch;
        Ok(Applied::Changed { epoch })
    }
}

#[cfg(test)]
mod tests;
