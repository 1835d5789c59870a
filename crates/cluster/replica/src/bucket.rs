//! One bucket on this node: its engine, and for each partition the lock under which cells change.
//!
//! Requests on one partition run one at a time under a short lock. No task holds this lock while it waits.

pub mod changes;
mod name;
mod quorum;
mod records;
mod shard;
pub mod transaction;
mod write_set;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_clients::ClientMemory;
use slipring_model::{BucketId, BucketName, BucketSpec, Error, Position};
use slipring_service::Rules;
use slipring_storage::{Engine, PackedEngine};

pub use quorum::clear::{Clearing, Page};
pub use quorum::dead_cells;
use quorum::eviction::Evictor;
use quorum::merge::Merged;
pub use quorum::moves::Wiped;
pub use quorum::notes::{Notes, Taken};
use quorum::partition::QuorumPartition;
pub use quorum::summary::Compared;
use quorum::tombstones::Tombstones;
pub use quorum::upkeep::{DropTimes, Dropped};
pub use quorum::writer::Writer;
pub use records::capture::{Capture, DirtySet, PAUSE_MAX, switching};
pub use records::execution::{CellAddress, Executed, StampClock};
use records::expiries::Expiries;
use records::indexes;
pub use records::indexes::first_of;
pub use records::inspect::Outline;
use records::large::LargeRecords;
use records::live::Live;
pub use records::load::keys_of;
use records::partition::{Partition, decode, not_a_cell};
pub use records::refusal::Refusal;
pub use records::room::Purpose;
pub use records::scan::ShardPage;
use records::store::Locked;
pub use shard::proposal::{Allowance, EvictableKey, KeySample, Proposal, Proposed, TtlChange};
pub use shard::splices::{Fetching, SplicedRecord};
pub use shard::torn::UnfinishedFetch;
pub use shard::uncommitted::Uncommitted;

/// A bucket and its partitions.
pub struct Bucket {
    /// Its id.
    pub id: BucketId,
    /// Its name.
    pub name: name::CurrentName,
    /// The settings at the time when the bucket was opened. The layout has the current number of copies and memory.
    pub spec: BucketSpec,
    /// The engine that stores its records.
    pub engine: Arc<dyn Engine>,
    /// The records that this node has changed, if the bucket is global.
    pub written: Option<Arc<Notes>>,
    /// The cells in which a value has lost, if the bucket has a conflict journal.
    pub conflicts: Option<Arc<Notes>>,
    /// The keys whose header may disagree with their members.
    pub doubted: Arc<Notes>,
    /// The keys of a service other than `kv` in which a cell has expired, perhaps the last one.
    pub expiring: Arc<Notes>,
    /// Its changes and its fence, while it is being converted.
    pub capture: Arc<Capture>,
    /// `engine` with its own type. Absent in a strong bucket, whose collections are pages.
    packed: Option<Arc<PackedEngine>>,
    bits: u8,
    partitions: Box<[Mutex<Partition>]>,
    /// Usually 0, which spares a read the lock of its partition.
    closed_partitions: AtomicUsize,
    /// The numbers of keys with a value. Expired values count until the node removes them.
    live: Live,
    /// Whether `live` includes the keys that existed when the bucket was opened.
    is_counted: Arc<AtomicBool>,
    /// Keys with a damaged record.
    damaged: Arc<Mutex<BTreeSet<(Position, Bytes)>>>,
    /// Counts damage, failed writes and doubts.
    troubles: Arc<AtomicU64>,
    orders: Arc<indexes::Usage>,
    summaries: Arc<indexes::Usage>,
    /// The pool in which its running requests count. Absent until a node serves the bucket.
    execution: OnceLock<ClientMemory>,
    /// The rules of its service. Absent until a node with that service serves the bucket.
    rules: OnceLock<&'static dyn Rules>,
    large: Arc<LargeRecords>,
    /// Present if the bucket evicts keys.
    evictor: Option<Arc<Evictor>>,
    /// Whether a cache has removed a record that it had accepted.
    has_forgotten: Arc<AtomicBool>,
    /// The protocol version of every node that may ever get its cells.
    cell_level: Arc<AtomicU8>,
}

impl Bucket {
    /// Opens the bucket on `engine`. Keys that the engine already stores are counted later.
    pub fn open(
        id: BucketId,
        name: BucketName,
        spec: BucketSpec,
        engine: Arc<dyn Engine>,
        bits: u8,
    ) -> Result<Self, Error> {
        let (is_latest, keeps_tombstones) = (!spec.keeps_siblings(), spec.keeps_tombstones());
        // Two clusters would fold different sums, and only one of their registers could win.
        let may_fold = is_latest && !spec.is_global();
        let (written, conflicts) =
            (spec.is_global().then(Arc::default), (is_latest && keeps_tombstones).then(Arc::default));
        let empty = QuorumPartition::default();
        let partition = |_| {
            Mutex::new(Partition {
                expiries: Expiries::new(bits),
                quorum: QuorumPartition {
                    floors: Arc::clone(&empty.floors),
                    retired: Arc::clone(&empty.retired),
                    tombstones: Tombstones::new(bits),
                    may_fold,
                    keeps_tombstones,
                    is_global: spec.is_global(),
                    is_sloppy: spec.is_sloppy(),
                    ..QuorumPartition::default()
                },
                ..Partition::default()
            })
        };
        let partitions = (0..1_u32 << bits).map(partition).collect();
        let (live, damaged, is_counted) = (Live::new(), Arc::default(), Arc::new(AtomicBool::new(true)));
        let large = Arc::new(LargeRecords::new());
        let evictor = Evictor::of(&spec, engine.as_ref()).map(Arc::new);
        let packed = (!spec.is_strong()).then(|| Arc::new(PackedEngine::new(Arc::clone(&engine), id)));
        let engine = packed.clone().map_or(engine, |packed| packed as Arc<dyn Engine>);
        let bucket = Self {
            id,
            name: name::CurrentName::new(name),
            spec,
            engine,
            written,
            conflicts,
            doubted: Arc::default(),
            expiring: Arc::default(),
            capture: Arc::default(),
            packed,
            bits,
            partitions,
            closed_partitions: AtomicUsize::new(0),
            live,
            is_counted,
            damaged,
            troubles: Arc::default(),
            orders: Arc::default(),
            summaries: Arc::default(),
            execution: OnceLock::new(),
            rules: OnceLock::new(),
            large,
            evictor,
            has_forgotten: Arc::default(),
            cell_level: Arc::default(),
        };
        if bucket.holds_any()? {
            bucket.recount();
        } else {
            bucket.finish_counting();
        }
        Ok(bucket)
    }

    /// The memory of a bucket with `1 << bits` partitions and no key.
    #[must_use]
    pub fn empty_bytes(bits: u8) -> usize {
        size_of::<Self>() + (size_of::<Mutex<Partition>>() << bits)
    }

    /// The memory of its partitions and counters. Waits for no lock.
    pub fn fixed_bytes(&self) -> usize {
        Self::empty_bytes(self.bits) + self.live.bytes()
    }
}

#[cfg(test)]
mod tests;
