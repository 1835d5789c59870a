//! One bucket on this node, in three parts:
//!
//! - [`RecordStore`], in `records`: the engine, the locks of the partitions, and what both kinds of bucket derive from their records.
//! - [`QuorumReplica`], in `quorum`: a copy that merges with the copies of other replicas.
//! - [`ShardState`], in `shard`: a copy that follows the logs of its shards.
//!
//! Both kinds collect their changes through `transaction` in a `write_set`. A log entry has the format of `changes`.
//!
//! Invariant: each kind reaches the record store, and neither reaches the type of the other kind.

pub mod changes;
mod name;
mod quorum;
mod records;
mod shard;
pub mod transaction;
mod write_set;

use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring_model::{BucketId, BucketName, BucketPolicy, Error};
use slipring_storage::Engine;

pub use quorum::QuorumReplica;
pub use quorum::clear::{Clearing, Page};
pub use quorum::dead_cells;
use quorum::merge::Merged;
pub use quorum::moves::Wiped;
pub use quorum::notes::{Notes, Taken};
pub use quorum::summary::Compared;
pub use quorum::upkeep::{DropTimes, Dropped};
pub use quorum::writer::Writer;
pub use records::RecordStore;
pub use records::capture::{Capture, DirtySet, switching};
pub use records::execution::{CellAddress, Executed, StampClock};
pub use records::indexes::first_of;
pub use records::inspect::Outline;
pub use records::load::keys_of;
use records::partition::{Partition, decode, not_a_cell};
pub use records::refusal::Refusal;
pub use records::room::Purpose;
pub use records::scan::ShardPage;
pub use records::shards::KeyTotals;
use records::store::Locked;
pub use records::table::{ShardTable, TableUsage};
pub use shard::ShardState;
pub use shard::apply::Committed;
pub use shard::proposal::{
    Allowance, AwaitedKeys, Divided, EvictableKey, KeySample, MigrationStep, ObjectMove, Proposal, Proposed,
    TtlChange, Workspace,
};
pub use shard::splices::Fetching;
pub use shard::torn::UnfinishedFetch;
pub use shard::uses::{KeyUses, USE_SEGMENTS, Use, UseTracking};
pub use shard::{fetched, locks};

/// A bucket on this node. It dereferences to its record store.
///
/// It has the parts of both kinds. The part of the other kind is idle, so work that visits every bucket needs no check of the kind.
pub struct Bucket {
    /// Its id.
    pub id: BucketId,
    /// Its name.
    pub name: name::CurrentName,
    /// The settings at the time when the bucket was opened. The layout has the current number of copies and memory.
    pub policy: BucketPolicy,
    records: Arc<RecordStore>,
    quorum: QuorumReplica,
    shard: ShardState,
}

impl Bucket {
    /// Opens the bucket on `engine`. Keys that the engine already stores are counted later.
    pub fn open(
        id: BucketId,
        name: BucketName,
        policy: BucketPolicy,
        engine: Arc<dyn Engine>,
        bits: u8,
    ) -> Result<Self, Error> {
        QuorumReplica::open(id, name, policy, engine, bits).map(Self::new)
    }

    /// Returns the same bucket with `1 << bits` partitions, at least as many as now.
    ///
    /// The old bucket changes no record any more. It refuses requests under an older layout as stale.
    pub fn split(&self, bits: u8) -> Self {
        let mut successor = Self::new(self.quorum.split(bits));
        successor.shard.uses = Arc::clone(&self.shard.uses);
        successor
    }

    fn new(quorum: QuorumReplica) -> Self {
        let records = Arc::clone(&quorum.records);
        let shard = ShardState::new(Arc::clone(&records));
        Self {
            id: records.id,
            name: records.name.clone(),
            policy: records.policy.clone(),
            records,
            quorum,
            shard,
        }
    }

    /// The part for quorums. In a strong bucket, the fences of its partitions refuse every write.
    #[inline(always)]
    pub fn quorum(&self) -> &QuorumReplica {
        &self.quorum
    }

    /// The part for the shards of a strong bucket.
    #[inline(always)]
    pub fn shard(&self) -> &ShardState {
        &self.shard
    }

    /// The memory of a bucket with `1 << bits` partitions and no key.
    #[must_use]
    pub fn empty_bytes(bits: u8) -> usize {
        size_of::<Self>() + size_of::<RecordStore>() + (size_of::<Mutex<Partition>>() << bits)
    }

    /// The memory of its partitions and counters. Waits for no lock.
    pub fn fixed_bytes(&self) -> usize {
        Self::empty_bytes(self.bits) + self.live.bytes()
    }
}

impl Deref for Bucket {
    type Target = RecordStore;

    #[inline(always)]
    fn deref(&self) -> &RecordStore {
        &self.records
    }
}

#[cfg(test)]
mod tests;
