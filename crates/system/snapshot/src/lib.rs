//! The keys of buckets at one moment, in a temporary file that can follow their logs.
//!
//! Reading order: the `store` keeps records in the `blocks` of a file. A [`Snapshot`] adds the `transactions` that are decided but not
//! stored yet, and a [`View`] reads it as keys. A [`Feed`] fills it from the shards, and then gives each [`Step`] to a later moment.
//!
//! All calls block their thread.

mod blocks;
mod feed;
mod pieces;
mod snapshot;
pub mod splices;
mod store;
#[cfg(test)]
mod tests;
pub mod transactions;
mod view;

pub use feed::{Feed, Marks, Missed, Shards};
pub use pieces::{Pieces, libraries_in};
pub use slipring_types::PIECE_ELEMENTS;
pub use slipring_wire::{LogMark, ShardedBucket, SnapshotStep};
pub use snapshot::{Snapshot, Step};
pub use view::View;
