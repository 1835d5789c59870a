//! The data of one node: its buckets, their partitions, and the work that waits for its disk.
//!
//! This crate knows no other node. Reading order: `stores` owns the engines, and `bucket` runs requests on cells.
//! `view` looks up the replicas of each partition. `syncer` forces writes to disk. `budget` limits background work in
//! favour of clients, by the load that `pressure` estimates. `stand_in` keeps the writes of sloppy buckets for absent
//! replicas.

mod bucket;
mod budget;
mod failure;
mod pressure;
mod stand_in;
mod stores;
mod syncer;
mod view;

pub use bucket::{
    Allowance, AwaitedKeys, Bucket, Capture, CellAddress, Clearing, Committed, Compared, DirtySet, Divided,
    DropTimes, Dropped, EvictableKey, Executed, Fetching, KeySample, KeyTotals, KeyUses, MigrationStep,
    Notes, ObjectMove, Outline, Page, Proposal, Proposed, Purpose, QuorumReplica, RecordStore, Refusal,
    ShardPage, ShardState, ShardTable, StampClock, TableUsage, Taken, TtlChange, USE_SEGMENTS,
    UnfinishedFetch, Use, UseTracking, Wiped, Workspace, Writer, changes, dead_cells, fetched, first_of,
    keys_of, locks, switching, transaction,
};
pub use budget::{Backlog, Budget, Class, PIECE_RECORDS};
pub use failure::{damaged, is_damage, stored, too_late};
pub use slipring_ring::EXTREMES_LEVEL;
pub use stand_in::{HeldCell, LockedStandIn, StandInStore};
pub use stores::Stores;
pub use syncer::{DiskWaits, Synced, Syncer, Waiter};
pub use view::{BucketView, NextPlace, Place, Places, View};
