//! The replica of a quorum bucket.

pub(super) mod cache;
pub(super) mod clear;
pub mod dead_cells;
pub(super) mod digests;
pub(super) mod early_sums;
pub(super) mod eviction;
pub(super) mod execute;
pub(super) mod existence;
pub(super) mod invalidation;
pub(super) mod load;
pub(super) mod merge;
pub(super) mod missed;
pub(super) mod moves;
pub(super) mod notes;
pub(super) mod packs;
pub(super) mod partition;
pub(super) mod purge;
pub(super) mod renewals;
pub(super) mod restore;
pub(super) mod save;
pub(super) mod summary;
pub(super) mod tombstones;
pub(super) mod tree;
pub(super) mod upkeep;
pub(super) mod writer;
