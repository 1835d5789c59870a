//! The detached nodes of collections in a shard. Each replica tracks them from its entries, so a new leader frees their pages at once.
//!
//! The list is only a hint. A replica that fetches its records misses some nodes, and the GC scan finds those.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::Position;
use slipring_replica::{ShardState, changes};
use slipring_storage::Engine;

use crate::store::Store;

/// The most names in the list. The list is one record, which is rewritten at each change.
const NAMES_MAX: usize = 1024;

/// The stored list, without the nodes that a fetch has removed.
pub(super) fn load(store: Store, disk: &dyn Engine, bucket: &ShardState) -> BTreeSet<Bytes> {
    let mut names = store.detached(disk).unwrap_or_default();
    names.retain(|name| !matches!(bucket.cell(Position::of(name), name), Ok(None)));
    names
}

/// Follows a change. `after` becomes the new list once that differs from `before`.
#[inline]
pub(super) fn note(
    before: &BTreeSet<Bytes>,
    after: &mut Option<BTreeSet<Bytes>>,
    change: &changes::Changed<'_>,
) {
    if change.is_splice() || !changes::is_detached(change.name) {
        return;
    }
    let names = after.get_or_insert_with(|| before.clone());
    if change.record.is_none() {
        names.remove(change.name);
    } else if names.len() < NAMES_MAX {
        names.insert(Bytes::copy_from_slice(change.name));
    }
}
