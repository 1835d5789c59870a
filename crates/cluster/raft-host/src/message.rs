//! The messages about a shard between nodes. New variants must come at the end, and fields must not change.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Error, Moment, Position};
use slipring_raft::{EntryId, Envelope, Message, Totals};
use slipring_ring::{Holders, Layout};
use slipring_service::SavedRecord;
use slipring_service::keyspace::KeyCopy;
use slipring_wire::LogMark;

use crate::holds::LogHold;
use crate::step::{Notice, Step};

/// Names a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ShardId {
    pub(crate) bucket: BucketId,
    pub(crate) number: u8,
    /// The number of the bucket's shards.
    pub(crate) of: u8,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    Raft(Envelope),
    /// The leader answers with `Leads`.
    FindLeader,
    /// The sender leads, and has applied all earlier terms.
    Leads {
        term: u64,
        commit: u64,
    },
    /// Requests for the leader. They may run only in this term. `origin` is the sender's number in the layout group.
    Run {
        term: u64,
        origin: u64,
        jobs: Vec<Forwarded>,
    },
    /// The outcomes of some requests that were sent in this term, by their numbers.
    Ran {
        term: u64,
        commit: u64,
        outcomes: Vec<(u64, Outcome)>,
    },
    Checksum(RangeChecksum),
    /// A question for records. The answer is a [`Page`] of a state that is not before `applied`.
    Page {
        from: Position,
        to: Position,
        applied: u64,
    },
    /// A question for changes after a revision. The answer is `Changes`, and waits a moment for the first one.
    Changes {
        after: u64,
        filter: Filter,
    },
    /// A question for the receiver's replica, once it has a layout with this epoch. The answer is `Shard::heard` and `Shard::candidate`.
    Report {
        epoch: u64,
    },
    /// The key with this name has changed, so a waiter of the receiver should ask again.
    Wake {
        number: u64,
        name: Bytes,
    },
    /// The waiter for a `Wake` is gone, so the leader should wake the next waiter.
    Unwoken {
        name: Bytes,
    },
    /// A question for the last applied entry, and for the entries after a mark.
    Entries {
        after: Option<LogMark>,
    },
    /// A question of a backup for the next records, not older than `applied`. The answer is a `SavedPage`, and the index that it is not
    /// newer than.
    Save {
        from: Position,
        applied: u64,
    },
    /// A backup reports how far it has saved the log.
    Hold(LogHold),
    /// A question of a replica in doubt. The answer is a `PolledLog`. Only a cluster with version 13 has such replicas.
    Poll,
    /// The sender's replicas of these shards sleep after these entries.
    NodeHeartbeat(Vec<(ShardId, EntryId)>),
    /// As `Changes`. The answer also has the `Detail` of each change.
    DetailedChanges {
        after: u64,
        filter: Filter,
    },
    /// The leader of this term is still at work on these jobs of the receiver.
    Running {
        term: u64,
        numbers: Vec<u64>,
    },
    /// As `RankedSize` without the bands, while a member may have version 14.
    Size(ShardSize),
    /// The sender's transactions that have locks in the shard, or no longer need their decisions.
    Transactions(Notice),
    /// A question for the leader's `SplitStats`.
    SplitStats,
    /// A request for the first strays (see `splitter`) from a position on, in a state at or after `revision`.
    Strays {
        from: Position,
        revision: u64,
    },
    /// The sender leads a shard of this size. The bands are `None` until it has sampled its keys. The message needs version 15.
    RankedSize(ShardSize, Option<Vec<Band>>),
    /// A list of [`KeyUses`](slipring_replica::KeyUses) in the shard. It needs version 15.
    Uses(Bytes),
    /// A question about a shard that has split. The answer is a `ParentLog`. It needs version 15.
    ParentLog,
    /// A question for the receiver's part of the `SplitCost`. It needs version 15.
    SplitCost,
}

/// Some evictable keys of a shard that are adjacent in the order of eviction. A shard reports its bands in that order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Band {
    /// The rank of its first key. Ranks of shards under one limit are comparable, and the lowest leaves first.
    pub(crate) rank: u64,
    /// An estimate of its size.
    pub(crate) bytes: u64,
}

/// A shard's share of its size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardSize {
    pub(crate) bytes: u64,
    /// Whether the shard has no key that it may evict.
    pub(crate) is_stuck: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    /// Never used again by the sender's node.
    pub(crate) number: u64,
    pub(crate) doubt: Option<Doubt>,
    pub(crate) left_ms: u32,
    /// The deadline on the receiver's clock, in microseconds, if the sender knows that clock.
    pub(crate) deadline: Option<u64>,
    pub(crate) task: EncodedTask,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum EncodedTask {
    Request(Bytes),
    Admin(AdminTask),
    /// Several requests of one connection, in order.
    Pipeline(Bytes),
    /// A step of a transaction across shards.
    Step(Box<Step>),
}

/// Work on a shard that belongs to no service. Its response is a [`AdminOutcome`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum AdminTask {
    Revision,
    /// Deletes the first keys of a range.
    Clear {
        from: Position,
        to: Position,
    },
    /// Writes records of a backup, and raises the revision to at least this one.
    Load {
        records: Vec<SavedRecord>,
        revision: u64,
    },
    /// As `Revision`, after the removal of the key with this name if it has expired.
    RevisionOf(Bytes),
    /// As `Revision`, after all writes that have begun. The target of a conversion also skips revisions.
    Barrier,
    /// Writes keys in an attempt of a conversion. `deleted` counts the parts whose key was gone.
    Overwrite {
        attempt: u64,
        keys: Vec<KeyCopy>,
    },
    /// Deletes all keys at once. Their records may go in the background.
    Flush,
    /// Asks how far the removal of flushed keys has come. The outcome's `next` is the position that it has reached.
    FlushProgress,
    /// Gives all later entries a time after this Unix millisecond.
    PassTime(u64),
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AdminOutcome {
    pub(crate) revision: u64,
    pub(crate) deleted: u64,
    pub(crate) next: Option<Position>,
}

/// An earlier attempt of a write has no answer. If it has run, its entry is after this index, and has at least this term.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Doubt {
    pub(crate) term: u64,
    pub(crate) after: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done(Bytes),
    Failed(Error),
    /// The receiver does not lead in that term any more. This attempt has had no effect.
    NotRun,
}

/// The checksum of the leader's records in a range, after the entry at an index.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RangeChecksum {
    pub(crate) applied: u64,
    pub(crate) from: Position,
    pub(crate) to: Position,
    pub(crate) sum: u64,
}

/// All records of a range before `next`, after the entry at an index.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) applied: u64,
    pub(crate) records: Vec<(Bytes, Bytes)>,
    pub(crate) next: Option<Position>,
}

/// Selects keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Filter {
    pub(crate) key: Bytes,
    pub(crate) is_prefix: bool,
}

impl Body {
    /// The approximate size of the message's entries, requests or responses.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Raft(Envelope { message: Message::Append { entries, .. }, .. }) => {
                entries.iter().map(|entry| entry.size() as usize).sum()
            }
            Self::Run { jobs, .. } => jobs.iter().map(|job| job.task.bytes()).sum(),
            Self::Ran { outcomes, .. } => outcomes.iter().map(|(_, outcome)| outcome.bytes()).sum(),
            Self::Uses(list) => list.len(),
            _ => 0,
        }
    }

    /// Whether another node may relay the message: it travels between the leader and the node of a client.
    pub(crate) fn may_be_relayed(&self) -> bool {
        matches!(
            self,
            Self::FindLeader
                | Self::Leads { .. }
                | Self::Run { .. }
                | Self::Ran { .. }
                | Self::Running { .. }
                | Self::Wake { .. }
                | Self::Unwoken { .. }
                | Self::Transactions(_)
        )
    }

    /// Whether it overtakes data on its connection.
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            Self::Raft(envelope) => envelope.message.is_urgent(),
            other => matches!(
                other,
                Self::FindLeader
                    | Self::Leads { .. }
                    | Self::NodeHeartbeat(_)
                    | Self::Running { .. }
                    | Self::Transactions(_)
            ),
        }
    }
}

impl EncodedTask {
    /// The approximate size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Request(encoded) | Self::Pipeline(encoded) => 32 + encoded.len(),
            Self::Admin(_) => 64,
            Self::Step(step) => step.bytes(),
        }
    }
}

impl Outcome {
    /// The approximate size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        if let Self::Done(response) = self { 16 + response.len() } else { 256 }
    }
}

impl AdminTask {
    /// Whether the task may come from a client, which found the bucket by a name or a database number.
    pub(crate) fn is_of_client(&self) -> bool {
        matches!(self, Self::Revision | Self::RevisionOf(_) | Self::Clear { .. } | Self::Flush)
    }
}

pub(crate) fn is_flushing() -> Error {
    Error::unavailable("a shard still removes the keys of a flush; try again")
}

pub(crate) fn mark_of((id, totals): (EntryId, Totals)) -> LogMark {
    LogMark { term: id.term, index: id.index, revision: totals.revision, time_ms: totals.time_ms }
}

impl Filter {
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { *key == *self.key }
    }
}

impl Forwarded {
    /// The deadline on this node's clock. The time on the way counts against it if the sender knows this clock.
    pub(crate) fn deadline(&self, now: Moment) -> Moment {
        let at_most = now.after(std::time::Duration::from_millis(self.left_ms.into()));
        self.deadline.map_or(at_most, |deadline| at_most.min(Moment(deadline)))
    }
}

impl ShardId {
    pub(crate) fn range(self) -> std::ops::RangeInclusive<Position> {
        Position::of_shard(self.number, self.of)
    }

    /// The nodes that should have its replicas. After its split, they are those of its lower half.
    pub(crate) fn holders(self, layout: &Layout) -> Option<&Holders> {
        let shards = layout.buckets().get(&self.bucket)?.policy.shards?;
        layout.shard_holders(self.bucket, self.range().start().shard(shards))
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.bucket.0, self.number)
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("messages are plain data").into()
}
