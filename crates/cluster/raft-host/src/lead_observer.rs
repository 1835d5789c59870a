//! Lets another part of the node follow a shard for as long as this node leads it.
//!
//! Invariant: an observer begins when the records contain all earlier terms, and sees each later entry after it has reached them.

use std::ops::RangeInclusive;

use slipring_model::{BucketId, Position};

/// Follows one shard for one term. It is dropped when the leadership ends, including by a split.
pub trait LeadObserver: Send + Sync {
    /// Receives the [changes](slipring_replica::changes) of an applied entry. The shard waits, so it must not block.
    fn applied(&self, changes: &[u8]);
}

/// Creates the observer for a new lead, if its bucket needs one. It must not block.
pub type ObserveLead =
    Box<dyn Fn(BucketId, RangeInclusive<Position>) -> Option<Box<dyn LeadObserver>> + Send + Sync>;
