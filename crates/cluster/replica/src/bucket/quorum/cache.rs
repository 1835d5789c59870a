//! The node's control of a cache: its size, and the keys that it has evicted. Other buckets ignore these calls.

use bytes::Bytes;
use slipring_model::Error;

use crate::bucket::QuorumReplica;

impl QuorumReplica {
    /// The number of keys that this node has evicted.
    #[inline]
    pub fn evicted(&self) -> u64 {
        self.hooks.evictor.as_ref().map_or(0, |evictor| evictor.evicted())
    }

    /// The bytes that count against the limit of a cache. `None` for another bucket.
    pub fn cached_bytes(&self) -> Option<u64> {
        Some(self.hooks.evictor.as_ref()?.bytes())
    }

    /// The number of keys that were evicted since the last call.
    pub fn take_evicted(&self) -> u64 {
        self.hooks.evictor.as_ref().map_or(0, |evictor| evictor.take_evicted())
    }

    /// The names of the headers of the keys that were evicted since the last call, if `notes_more` was set then.
    pub fn take_evicted_names(&self, notes_more: bool) -> Vec<Bytes> {
        self.hooks.evictor.as_ref().map(|evictor| evictor.take_names(notes_more)).unwrap_or_default()
    }

    /// The number of evicted keys since the last call that got no event, because too many events waited.
    pub fn take_eviction_events_lost(&self) -> u64 {
        self.hooks.evictor.as_ref().map_or(0, |evictor| evictor.take_names_lost())
    }

    /// Begins to remove a part of a cache, because other buckets need the memory.
    pub fn shrink(&self) {
        self.hooks.evictor.iter().for_each(|evictor| evictor.shrink());
    }

    /// Gives a cache the memory of a changed policy.
    pub fn resize(&self, max_bytes: Option<std::num::NonZeroU64>) {
        self.hooks.evictor.iter().for_each(|evictor| evictor.set_bytes_max(max_bytes));
    }

    /// Whether a cache still has more keys than its changed policy allows, or the rest of a large key.
    pub fn is_resizing(&self) -> bool {
        self.hooks.evictor.as_ref().is_some_and(|evictor| evictor.is_resizing())
    }

    /// Evicts some keys that a cache has given up, without waiting for a request to do so.
    pub fn evict_some(&self) -> Result<(), Error> {
        self.records.evict_some()
    }
}
