//! Collections in quorum buckets: a cell for each member, so that writes to different members merge.
//!
//! The first byte of a subkey is the kind of its collection. The header decides the kind of the key, and cells of other kinds are
//! invisible. A value in the cell of a member or in such a header has a kind, so it wins over a concurrent deletion.
//!
//! Source: Bieniusa et al., "An optimized conflict-free replicated set" (2012).

use bytes::Bytes;

use super::KeyChange;
use crate::{Cell, Cells, Change, Kind};

/// The value of a header after the write that has created its key, and after any later one.
const CREATED: &[u8] = &[];
const CONTINUED: &[u8] = &[1];

/// A key that a request uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyUse {
    /// The key.
    pub key: Bytes,
    /// The members that the request needs.
    pub members: Members,
}

/// The members of a key that a request needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Members {
    /// Those with these subkeys. The request removes none, and counts none.
    Named(Vec<Bytes>),
    /// Those with these subkeys, and whether there is any other.
    Removed(Vec<Bytes>),
    /// All.
    All,
}

/// The change of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberChange {
    /// The new value of its cell; `None` if the member is removed.
    pub value: Option<Bytes>,
    /// The Unix time in milliseconds at which the member expires.
    pub expires_at: Option<u64>,
    /// The sum of the increments, if the value has had no other change.
    pub added: Option<i64>,
}

impl MemberChange {
    /// The effect of an earlier change and this one.
    pub(super) fn after(self, earlier: Option<&Self>) -> Self {
        let before = earlier.map_or(Some(0), |earlier| earlier.added);
        Self { added: before.zip(self.added).map(|(sum, delta)| sum.wrapping_add(delta)), ..self }
    }

    /// The change of the member's cell, if it needs one.
    #[must_use]
    pub fn of_cell(self, cell: &Cell<'_>, now_ms: u64) -> Option<Change> {
        match (self.value, self.added) {
            (None, _) => cell.has_value().then_some(Change::Remove { seen: None }),
            (Some(_), Some(delta)) if !cell.is_expired(now_ms) => Some(Change::Add(delta)),
            (Some(value), _) => Some(Change::Put { value, expires_at: self.expires_at, seen: None }),
        }
    }
}

impl KeyChange {
    /// The change of the header in a quorum bucket, if it needs one. `stored` is the header so far.
    #[must_use]
    pub fn of_merging_header(&self, mut stored: Cells<'_>) -> Option<Change> {
        let Some(header) = &self.header else {
            if stored.value().is_some() {
                stored.remove()
            } else {
                stored.bury()
            }
            return stored.into_change();
        };
        let expires_at = header.expires_at;
        match (header.kind, self.added) {
            (Kind::String, Some(delta)) => stored.add(delta),
            (Kind::String, None) => stored.put(header.value.clone(), expires_at),
            (kind, _) if self.is_cleared || stored.kind() != kind => {
                return Some(Change::Clear { value: Some(CREATED.into()), expires_at });
            }
            _ => return Some(Change::Put { value: CONTINUED.into(), expires_at, seen: None }),
        }
        stored.into_change()
    }
}

/// Whether a header is that of a collection with members from earlier writes.
#[must_use]
pub fn is_continued(header: &Cell<'_>) -> bool {
    header.kind() != Kind::String && header.value(0).is_some_and(|value| *value.bytes == *CONTINUED)
}
