//! The steps of a transaction across shards, and their answers, as they travel between its coordinator and the leaders.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, Position};
use slipring_replica::fetched::{Found, Wanted};
use slipring_replica::locks::{Age, Mode};
use slipring_service::keyspace::Waiter;
use slipring_service::ledger::{ShardWrites, TransactionId};

/// A job of a transaction for the leader of one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) id: TransactionId,
    /// The earliest time for the step's entry, so that the entries up to any time are a consistent state of all shards.
    pub(crate) time_ms: u64,
    /// The epoch of the layout that the coordinator knew when the attempt began.
    pub(crate) epoch: u64,
    pub(crate) action: Action,
    /// The clients that wait for a change of keys which the transaction has locked here.
    pub(crate) waits: Vec<KeyWait>,
}

/// What a step does. New variants must come at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Locks and reads. A `watched` key must not have changed after its revision.
    Lock { age: Age, mode: Mode, is_first: bool, wanted: Vec<Wanted>, watched: Vec<(Bytes, u64)> },
    /// Confirms that the transaction has kept its locks, and releases them.
    Validate,
    /// Promises to store these writes.
    Prepare { anchor: Position, writes: ShardWrites },
    /// Decides the transaction, and stores these writes. The `participants` have prepared theirs.
    Commit { writes: ShardWrites, participants: Vec<RangeInclusive<Position>> },
    /// Stores or drops the prepared writes, and releases all locks.
    End { commits: bool },
    /// Asks the anchor for the decision. A transaction without one is aborted.
    Inquire,
    /// Stores pages of a new object, to which no key refers before the commit. If the transaction aborts, the GC scan removes them.
    Stage(ShardWrites),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyWait {
    pub(crate) waiter: Waiter,
    pub(crate) names: Vec<Bytes>,
    pub(crate) is_exclusive: bool,
}

/// The result of a step. New variants must come at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StepAnswer {
    /// The leader answers at once, so these records count only after a later step has confirmed the locks.
    Locked { found: Vec<Found>, revision: u64, clock: Reading, time_ms: u64 },
    /// A watched key has changed.
    Changed(Error),
    /// The transaction has lost its locks, and cannot commit.
    Aborted,
    /// The step has taken effect by `time_ms`. `deleted` counts the keys that a flush has deleted.
    Done { time_ms: u64, deleted: u64 },
}

/// The clock by which the TTLs of a shard end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) now_ms: u64,
    /// How far the shard's clock is behind the agreed time.
    pub(crate) lag_ms: u64,
}

/// What a coordinator tells a leader at each tick.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Notice {
    /// The transactions that the coordinator is still running.
    pub(crate) running: Vec<TransactionId>,
    /// The transactions whose participants have all stored their writes, each with the time by which they had.
    pub(crate) finished: Vec<(TransactionId, u64)>,
}

impl Step {
    pub(crate) fn new(id: TransactionId, time_ms: u64, action: Action) -> Self {
        Self { id, time_ms, epoch: 0, action, waits: Vec::new() }
    }

    /// The approximate size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let of_wanted = |wanted: &Wanted| match wanted {
            Wanted::Record(name) | Wanted::Header(name) | Wanted::Length(name) => 8 + name.len(),
            _ => 64,
        };
        64 + match &self.action {
            Action::Lock { wanted, watched, .. } => {
                wanted.iter().map(of_wanted).chain(watched.iter().map(|(name, _)| 8 + name.len())).sum()
            }
            Action::Prepare { writes, .. } | Action::Commit { writes, .. } | Action::Stage(writes) => {
                writes.bytes()
            }
            Action::Validate | Action::End { .. } | Action::Inquire => 0,
        }
    }
}

impl Action {
    /// Whether the action precedes the decision. Only such a step stops at a fence, because the other steps must release locks.
    pub(crate) fn is_undecided(&self) -> bool {
        !matches!(self, Self::End { .. } | Self::Inquire)
    }
}
