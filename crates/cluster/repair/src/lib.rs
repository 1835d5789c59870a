//! Replicas that differ and data that moves: comparison, healing, moves and removal.
//!
//! Reading order: `repair` starts the workers. `anti_entropy` compares partitions, and `in_sync` records which peers are in
//! step. `hints` delivers single keys, and `heal` replaces damaged records. `moves` takes partitions over and removes
//! old ones. `upkeep` counts keys, scrubs records and drops expired values. `purge` removes their tombstones and those of
//! deletions. `journal` keeps the values that lose a conflict. `global` does the work of all these between clusters.
//! `handoff` empties a stand-in, and `former` the stores of a node that was given up. `conversion` gives a bucket another policy. `deleted` removes deleted buckets. `upgrade` ends a rolling upgrade.

mod anti_entropy;
mod backup;
mod conversion;
mod deleted;
mod former;
mod global;
mod handoff;
mod headers;
mod heal;
mod hints;
mod in_sync;
mod journal;
mod metrics;
mod moves;
mod purge;
mod rebuild;
mod repair;
mod room;
mod spread;
mod sweep;
mod upgrade;
mod upkeep;
mod watchdog;
mod wholeness;

pub use anti_entropy::LEAF_RECORDS;
pub use backup::Backup;
pub use conversion::{
    CONVERSION_SERVICE, ConversionProgress, Converter, RaiseFence, RaisedFence, drive_conversions,
};
pub use global::{Global, Membership, OtherClusters, UnsentKeys};
pub use journal::Journal;
pub use moves::HeldPartitions;
pub use purge::Purge;
pub use repair::{Intervals, Repair};
pub use wholeness::Wholeness;
