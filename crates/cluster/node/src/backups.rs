//! The steps of a backup and of a restore. The program that has the target asks for them, through any node.
//!
//! Each step may be repeated, also through another node. Questions and answers are in postcard, so new kinds must come at the end.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_accounts::{Right, check, current_caller};
use slipring_model::bucket::{ReadMode, SizeLimit};
use slipring_model::{BucketId, Error, ErrorKind, KeyEvents, Position};
use slipring_raft_host::LogHold;
use slipring_requests::Region;
use slipring_ring::{
    BackupChange, Backups, BucketEntry, BucketHistory, Changes, Command, ConversionOutcome, Databases,
    LabelChange, Spread,
};
use slipring_service::SavedRecord;
use slipring_service::keyspace::reunite_objects;
use slipring_tasks::{Boxed, run_for};
use slipring_wire::{LogMark, Retired, ToApplication};

use crate::conversions::BucketConversions;
use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;

/// The time for which one step waits for the end of a conversion.
const CONVERSION_WAIT: Duration = Duration::from_secs(5);

/// One step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Answered by the [`Catalogue`], as JSON.
    Catalogue,
    /// The next records of a quorum bucket. Answered by a `SavedPage`.
    Page(BucketId, Position),
    /// The last entry of a shard. Answered by its mark, and the Unix millisecond before the question.
    Mark(BucketId, u8),
    /// Keeps the numbers of the later steps.
    RetiredShardPage(Retired),
    /// Keeps the numbers of the later steps.
    RetiredLog(Retired),
    /// Answered by the number of keys.
    Count(BucketId),
    /// A `BackupChange` as JSON. Answered by the epoch that has it.
    Change(String),
    /// Writes records, each cell after its header. Each shard gets at least this revision.
    Load(BucketId, Vec<SavedRecord>, u64),
    /// Adds the users that are missing, and ends the restores of some buckets. The users may lock the caller out, so this is one step.
    Finish(Vec<BucketId>, BTreeMap<String, String>),
    /// A question and its data, for the application with a service. Answered by the answer of that one.
    Application(String, Bytes, Bytes),
    /// Keeps entries in the log of a shard.
    Hold(BucketId, u8, LogHold),
    /// Restores a setting.
    Set(Setting),
    /// Reports damage in a target, for the log and the metrics of the node.
    Damage(String),
    /// The next records of a shard, not older than an index. Answered by a `SavedPage`, and the index that it is not newer than.
    ShardPage(BucketId, u8, Position, u64),
    /// The entries of a shard after a mark. Answered by a list of `SavedEntry`.
    Log(BucketId, u8, LogMark),
    /// Restores database numbers.
    Relabel(LabelChange),
    /// Gives all further entries of a shard a time after this Unix millisecond.
    PassTime(BucketId, u8, u64),
    /// Converts a bucket to a policy, which is JSON. Fails with `Unavailable` while the conversion runs.
    Convert(BucketId, String),
}

impl Step {
    /// The question for a node, which must have at least this epoch.
    ///
    /// With `shards`, a step on a log means the shard of the time when the bucket had that many, even if it has split since.
    #[must_use]
    pub fn question(&self, epoch: u64, shards: Option<u8>) -> Bytes {
        encode(&(epoch, self, shards))
    }
}

/// A setting that a new cluster has already, with its default value.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Setting {
    /// The selected key events.
    KeyEvents(KeyEvents),
    /// The memory of a cache.
    CacheBytes(BucketId, Option<NonZeroU64>),
    /// The number of copies of a bucket.
    Copies(BucketId, u8),
    /// The size limit of a strong bucket.
    SizeLimit(BucketId, SizeLimit),
    /// The size above which the shards of a bucket split.
    ShardBytes(BucketId, u64),
    /// The shards of this bucket are fixed, and its pipelines keep their order across them.
    OrderedShards(BucketId),
}

impl Setting {
    fn edit(self) -> Edit {
        let command = match self {
            Self::ShardBytes(bucket, bytes) => {
                return Edit::ShardBytes { bucket, shard_bytes: Some(bytes), expected_epoch: None };
            }
            Self::OrderedShards(bucket) => {
                return Edit::ShardBytes { bucket, shard_bytes: None, expected_epoch: None };
            }
            Self::SizeLimit(bucket, limit) => return Edit::SizeLimit { bucket, limit, expected_epoch: None },
            Self::KeyEvents(selected) => Command::SelectKeyEvents { selected },
            Self::CacheBytes(bucket, max_bytes) => {
                Command::ResizeCache { bucket, max_bytes, expected_epoch: None }
            }
            Self::Copies(bucket, replicas) => {
                Changes { nodes: Vec::new(), spreads: vec![Spread { bucket, replicas }] }.command(None)
            }
        };
        Edit::Command { command, number: None }
    }
}

/// All that a backup has besides the keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Catalogue {
    /// The id of the cluster.
    pub cluster: String,
    /// The latest epoch of any member that answers.
    pub epoch: u64,
    /// The agreed time, in Unix milliseconds.
    pub now_ms: u64,
    /// As `Layout::starts`.
    pub starts: u64,
    /// The buckets.
    pub buckets: BTreeMap<BucketId, BucketEntry>,
    /// The rules of each user.
    pub users: BTreeMap<String, String>,
    /// The state of the backups.
    pub backups: Backups,
    /// The options of the schedule.
    #[serde(default)]
    pub schedule_options: slipring_ring::ScheduleOptions,
    /// The protocol version of the cluster. A node too old for this release may send none of the fields from here on.
    #[serde(default)]
    pub level: u8,
    /// The id that the next new bucket gets.
    pub next_bucket: Option<u32>,
    /// The selected key events.
    pub key_events: Option<KeyEvents>,
    /// The database numbers.
    #[serde(default)]
    pub databases: Databases,
    /// The past of the buckets.
    #[serde(default)]
    pub history: BucketHistory,
    /// The `shard_bytes` of each bucket with `shards=auto`.
    #[serde(default)]
    pub shard_bytes: Vec<(BucketId, u64)>,
    /// The buckets whose owners have fixed their shards. Their pipelines keep their order.
    #[serde(default)]
    pub ordered: Vec<BucketId>,
    /// Whether the node that answers encrypts its disk.
    #[serde(default)]
    pub has_disk_key: bool,
}

/// The parts of policies that a node of release 0.1.4 sends beside its catalogue.
#[derive(Default, Deserialize)]
#[serde(default)]
struct FurtherFields {
    with_leases: Vec<BucketId>,
    size_limits: Vec<(BucketId, SizeLimit)>,
}

impl Catalogue {
    /// Reads the answer to [`Step::Catalogue`].
    #[must_use]
    pub fn from_json(json: &str) -> Option<Self> {
        let mut catalogue: Self = serde_json::from_str(json).ok()?;
        let FurtherFields { with_leases, size_limits } = serde_json::from_str(json).ok()?;
        for (bucket, limit) in size_limits {
            let policy = &mut catalogue.buckets.get_mut(&bucket)?.policy;
            *policy = policy.clone().with_size_limit(limit);
        }
        for bucket in with_leases {
            let policy = &mut catalogue.buckets.get_mut(&bucket)?.policy;
            policy.reads = ReadMode::Lease;
        }
        Some(catalogue)
    }
}

impl Internals<'_> {
    /// Notes that the data directory is encrypted, so that a backup needs a key or an explicit choice.
    pub fn note_disk_key(self) {
        self.node.running.has_disk_key.store(true, Relaxed);
    }

    /// Whether the data directory is encrypted.
    #[must_use]
    pub fn has_disk_key(self) -> bool {
        self.node.running.has_disk_key.load(Relaxed)
    }

    /// Takes one step. The question is an epoch that this node must have, and a [`Step`].
    ///
    /// # Errors
    /// `Forbidden`: the caller is no administrator. Others are those of the step.
    pub async fn backup_step(self, question: &[u8]) -> Result<Bytes, Error> {
        self.node.take_backup_step(question).await
    }

    /// Changes the state of the backups. Returns an epoch that has the change.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub async fn change_backups(self, change: BackupChange) -> Result<u64, Error> {
        check_administrator()?;
        match &change {
            BackupChange::Begin { policy, .. } => self.node.running.requests.check_policy(policy)?,
            // These would push the changes of people out of the history.
            BackupChange::Took(_) | BackupChange::Progress(..) => {
                let applied = self.node.running.local.routing.propose(Command::Backup(change)).await?;
                return Ok(if let slipring_ring::Applied::Changed { epoch } = applied { epoch } else { 0 });
            }
            _ => {}
        }
        self.node.commit(Command::Backup(change)).await?;
        Ok(self.node.layout().epoch())
    }
}

impl Node {
    fn take_backup_step<'a>(&'a self, question: &'a [u8]) -> Boxed<'a, Result<Bytes, Error>> {
        Boxed::new(async move {
            check_administrator()?;
            let unknown = |_| {
                Error::new(
                    ErrorKind::Invalid,
                    "the node cannot read the request; use its release of slipring",
                )
            };
            let ((epoch, step), rest) =
                run_for(question.len(), || postcard::take_from_bytes(question)).map_err(unknown)?;
            let among: Option<u8> = postcard::from_bytes(rest).unwrap_or(None);
            self.reach(epoch).await?;
            let (quorum, shards) = (self.running.repair.backup(), &self.running.shards);
            let log_of = |bucket, shard| match among {
                Some(count) => shards.backup_among(bucket, shard, count),
                None => shards.backup(bucket, shard),
            };
            Ok(match step {
                Step::Catalogue => {
                    encode(&serde_json::to_string(&self.catalogue().await?).expect("plain data"))
                }
                Step::Page(bucket, from) => encode(&quorum.page(self.existing(bucket)?, from).await?),
                Step::Mark(bucket, shard) => {
                    let now_ms = self.wall_ms();
                    let log = log_of(self.existing(bucket)?, shard)?;
                    let mark = log.mark().await?;
                    // After a split, the later writes are in the logs of the halves.
                    encode(&(mark, if log.has_successors() { now_ms.min(mark.time_ms) } else { now_ms }))
                }
                Step::ShardPage(bucket, shard, from, index) => {
                    encode(&shards.backup(self.existing(bucket)?, shard)?.page(from, index).await?)
                }
                Step::Log(bucket, shard, after) => encode(&log_of(bucket, shard)?.log(after).await?),
                Step::PassTime(bucket, shard, time_ms) => {
                    encode(&shards.backup(self.existing(bucket)?, shard)?.pass_time(time_ms).await?)
                }
                Step::Count(bucket) => encode(&self.count_stored(bucket, &Region::whole(), None).await?),
                Step::Change(change) => {
                    let change = serde_json::from_str(&change)
                        .map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
                    encode(&Internals::of(self).change_backups(change).await?)
                }
                Step::Load(bucket, records, revision) => {
                    encode(&self.load(self.existing(bucket)?, &records, revision).await?)
                }
                Step::Application(service, question, data) => {
                    self.running.answer_application(ToApplication { service, question, data }).await?
                }
                Step::Hold(bucket, shard, hold) => {
                    log_of(bucket, shard)?.hold(hold);
                    Bytes::new()
                }
                Step::Set(setting) => encode(&self.commit_edit(setting.edit()).await.map(|_| ())?),
                Step::Relabel(change) => encode(&self.commit_edit(Edit::Labels(change)).await.map(|_| ())?),
                Step::Convert(bucket, policy) => encode(&self.convert(bucket, &policy).await?),
                Step::Damage(problem) => {
                    tracing::error!(problem, "a backup is damaged; see `slipring backup verify`");
                    self.running.backup_damage().inc();
                    Bytes::new()
                }
                Step::Finish(buckets, users) => {
                    self.users().add_missing(users).await?;
                    self.commit(Command::Backup(BackupChange::End(buckets))).await?;
                    // The leader of a shard rejects clients until it knows of the end.
                    self.poll_members().await;
                    encode(&())
                }
            })
        })
    }

    async fn catalogue(&self) -> Result<Catalogue, Error> {
        let (now_ms, status) = (self.wall_ms(), self.status().await);
        // With an older layout, this node could miss a bucket, or ask replicas that have handed their partitions over.
        self.reach(status.nodes.iter().flat_map(|node| &node.own).map(|own| own.epoch).max().unwrap_or(0))
            .await?;
        if let Some(caller) = current_caller() {
            let (user, address) = (caller.name(), caller.address());
            tracing::info!(target: slipring_accounts::AUDIT, user, address, change = "begin a backup or a restore", result = "done");
        }
        let layout = self.layout();
        let last_bucket = layout.buckets().keys().next_back().map_or(0, |bucket| bucket.0);
        Ok(Catalogue {
            cluster: layout.cluster().to_string(),
            epoch: layout.epoch(),
            now_ms,
            starts: layout.starts(),
            buckets: layout.visible_buckets().map(|(id, entry)| (*id, entry.clone())).collect(),
            users: layout.users().clone(),
            backups: layout.backups().clone(),
            schedule_options: layout.schedule_options(),
            level: layout.level(),
            next_bucket: (last_bucket + 1..=u32::MAX).find(|number| !layout.was_deleted(BucketId(*number))),
            key_events: Some(layout.key_events()),
            databases: layout.databases().clone(),
            history: layout.bucket_history(),
            has_disk_key: Internals::of(self).has_disk_key(),
            ordered: layout.buckets().keys().copied().filter(|id| layout.has_fixed_shards(*id)).collect(),
            shard_bytes: layout
                .growing_buckets()
                .filter_map(|(bucket, auto)| Some((bucket, auto.shard_bytes?)))
                .collect(),
        })
    }

    async fn load(&self, bucket: BucketId, records: &[SavedRecord], revision: u64) -> Result<(), Error> {
        if !self.layout().backups().restores.contains_key(&bucket) || revision >= 1 << 62 {
            return Err(Error::new(ErrorKind::Conflict, "the restore has ended"));
        }
        let (layout, mut records) = (self.layout(), records.to_vec());
        records.iter_mut().for_each(|record| record.rename(layout.together(bucket)));
        let Some(count) = self.shard_count(bucket) else {
            return self.running.repair.backup().fill(bucket, &records).await;
        };
        reunite_objects(&mut records);
        for shard in 0..count {
            let is_within = |record: &&SavedRecord| Position::of(&record.name).shard(count) == shard;
            let own: Vec<SavedRecord> = records.iter().filter(is_within).cloned().collect();
            // A step without records is for the revision of all shards.
            if !own.is_empty() || records.is_empty() {
                self.running.shards.backup(bucket, shard)?.load(own, revision).await?;
            }
        }
        Ok(())
    }

    async fn convert(&self, bucket: BucketId, policy: &str) -> Result<(), Error> {
        let policy = serde_json::from_str(policy)
            .map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
        // An earlier attempt of this step may have converted the bucket, which then has another id.
        let bucket = self.layout().conversions().current_id(bucket);
        BucketConversions(self).begin(bucket, policy).await?;
        let mut epochs = self.running.local.routing.epochs();
        let ended = epochs.wait_for(|_| self.layout().conversions().of_source(bucket).is_none());
        if !tokio::time::timeout(CONVERSION_WAIT, ended).await.is_ok_and(|ended| ended.is_ok()) {
            return Err(Error::unavailable(
                "the conversion has not ended; see `slipring bucket convert NAME`",
            ));
        }
        match self.layout().conversions().outcome(bucket) {
            Some(ConversionOutcome::Failed(reason)) => Err(Error::new(ErrorKind::Conflict, reason.clone())),
            _ => Ok(()),
        }
    }

    fn existing(&self, bucket: BucketId) -> Result<BucketId, Error> {
        let deleted =
            || Error::new(ErrorKind::Invalid, "the bucket was deleted or converted; run the command again");
        self.has_bucket(bucket).then_some(bucket).ok_or_else(deleted)
    }

    async fn reach(&self, epoch: u64) -> Result<(), Error> {
        let local = &self.running.local;
        local.routing.at_least(epoch, local.timeouts.request).await;
        let behind = || Error::unavailable("this node has an old layout; try again, or use another node");
        (local.view().epoch() >= epoch).then_some(()).ok_or_else(behind)
    }
}

/// A backup has all keys and all users, so it needs a user that could give itself any right.
pub(crate) fn check_administrator() -> Result<(), Error> {
    check(Right::Govern, None, &[], &[])?;
    check(Right::Manage, None, &[], &[])
}

pub(crate) fn encode(answer: &impl Serialize) -> Bytes {
    postcard::to_vec(answer).expect("answers are plain data").into()
}
