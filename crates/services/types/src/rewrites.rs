//! Recognizes the stored changes that Redis does not count as a modification of their key, for client-side caching.
//!
//! These are changes of a stream besides its entries, and a member of a quorum bucket that is added again. Replicas get records
//! and no commands, so the records must tell.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_service::keyspace::{Home, ShardRecord, is_continued};
use slipring_service::{Cell, Kind};

use crate::stream::EntriesVersion;

/// Records of one key by their subkeys. The header has no subkey.
type Records = BTreeMap<Option<Vec<u8>>, Vec<u8>>;

/// Whether [`is_unmodified`] can be true of a key with this new header.
#[must_use]
pub fn may_be_unmodified(header: &[u8]) -> bool {
    Cell::decode(header).is_ok_and(|header| header.kind() == Kind::Stream || is_merging_set(&header))
}

/// Whether a key counts as unmodified, although these of its records were replaced.
#[must_use]
pub fn is_unmodified(before: &Records, after: &Records) -> bool {
    has_same_entries(before, after) == Some(true) || has_same_members(before, after) == Some(true)
}

/// `None` unless the key is a stream before and after.
fn has_same_entries(before: &Records, after: &Records) -> Option<bool> {
    let version = |records: &Records| {
        let header = ShardRecord::decode(records.get(&None)?).filter(|header| header.kind == Kind::Stream)?;
        let (home, value) = Home::split(header.kind, header.value);
        let entries = EntriesVersion::of(Bytes::copy_from_slice(value)).ok()?;
        Some(((entries, header.expires_at, header.cleared.unwrap_or(0)), home.map(|home| home.object)))
    };
    let (old, old_object) = version(before)?;
    let (new, new_object) = version(after)?;
    // Another stream may have an equal root. But if the old one had pages, the new one has another object, or has cleared them.
    Some(old == new && (old_object.is_none() || old_object == new_object))
}

/// `None` if the header or a member lacks a value, before or after.
fn has_same_members(before: &Records, after: &Records) -> Option<bool> {
    let old = Cell::decode(before.get(&None)?).ok()?;
    let new = Cell::decode(after.get(&None)?).ok()?;
    let mut is_same = is_merging_set(&new)
        && old.kind() == new.kind()
        && old.value(0)?.expires_at == new.value(0)?.expires_at
        && old.cleared() == new.cleared()
        && before.keys().eq(after.keys());
    let cleared = new.cleared().unwrap_or_default();
    // The header comes first.
    for (old, new) in before.values().zip(after.values()).skip(1).filter(|(old, new)| old != new) {
        let old = Cell::decode(old).ok()?.after(&cleared);
        let new = Cell::decode(new).ok()?.after(&cleared);
        is_same &= old.value(0)?.bytes == new.value(0)?.bytes;
    }
    Some(is_same)
}

/// Hashes are not among these, because Redis counts each `HSET`.
fn is_merging_set(header: &Cell<'_>) -> bool {
    matches!(header.kind(), Kind::Set | Kind::SortedSet) && is_continued(header)
}
