//! Collections in quorum buckets: a cell for each member, so that writes to different members merge.
//!
//! The first byte of a subkey is the kind of its collection. The header decides the kind of the key, and cells of other kinds are
//! invisible. A value in the cell of a member or in such a header has a kind, so it wins over a concurrent deletion.
//!
//! Source: Bieniusa et al., "An optimized conflict-free replicated set" (2012).

use std::mem::{swap, take};

use bytes::Bytes;
use slipring_model::VersionVector;
use smallvec::SmallVec;

use super::{ENTRY_BYTES, KeyChange};
use crate::cell::{CONTINUED, Intent, Presence, Write};
use crate::{Cell, Cells, Change, Kind};

/// The value of a header after the write that has created its key, in a cache.
const CREATED: &[u8] = &[];

/// The changes of a key are compacted each time that they have grown by a half, and by this many bytes.
const UNCOMPACTED_BYTES: usize = 16 * 1024;

/// The subkey of a member. A short one needs no allocation.
pub type Subkey = SmallVec<u8, 32>;

/// Changes of members, with their subkeys.
pub type MemberChanges = Vec<(Subkey, MemberChange)>;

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
    Named(Vec<Subkey>),
    /// Those with these subkeys, and whether there is any other.
    Removed(Vec<Subkey>),
    /// None, but the command may delete or replace the key.
    Replaced,
    /// All.
    All,
}

/// The change of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The new value of its cell; `None` if the member is removed.
    pub value: Option<Bytes>,
    /// The Unix time in milliseconds at which the member expires.
    pub expires_at: Option<u64>,
    /// The parts of the member that the commands name.
    pub intent: Intent,
}

/// The way in which a request ends the members that its key had.
pub enum Removal {
    /// The header clears them.
    Clearing,
    /// Each member that the replica holds gets a tombstone.
    Singly {
        /// Whether another member is known to be on its way, so that the key stays.
        awaits_member: bool,
    },
    /// There are too many for that. The header clears these writes, which the members of the replica have seen.
    Held(VersionVector),
}

/// The changes that a transaction has made to the members of one key, in their order.
#[derive(Default)]
pub(super) struct ChangeLog {
    changes: MemberChanges,
    pub(super) bytes: usize,
    compacted_bytes: usize,
}

impl ChangeLog {
    pub(super) fn append(&mut self, changes: MemberChanges) {
        self.bytes += memory_of(&changes);
        if self.changes.is_empty() {
            self.changes = changes;
        } else {
            self.changes.extend(changes);
        }
        // A script may write one member again and again.
        if self.bytes > self.compacted_bytes + self.compacted_bytes / 2 + UNCOMPACTED_BYTES {
            compact(&mut self.changes);
            self.bytes = memory_of(&self.changes);
            self.compacted_bytes = self.bytes;
        }
    }

    pub(super) fn finish(mut self) -> MemberChanges {
        compact(&mut self.changes);
        self.changes
    }
}

fn memory_of(changes: &MemberChanges) -> usize {
    let mut bytes = 0;
    for (subkey, change) in changes {
        bytes += subkey.len() + change.value.as_ref().map_or(0, Bytes::len) + 2 * ENTRY_BYTES;
    }
    bytes
}

/// Sorts changes by their subkeys, and leaves one for each member, with the effect of all its changes.
fn compact(changes: &mut MemberChanges) {
    if changes.is_sorted_by(|(one, _), (next, _)| one < next) {
        return;
    }
    // The sort is stable, so the changes of one member keep their order.
    changes.sort_by(|(one, _), (other, _)| one.cmp(other));
    changes.dedup_by(|(subkey, later), (kept, earlier)| {
        let is_same_member = subkey == kept;
        if is_same_member {
            later.intent = take(&mut earlier.intent).then(take(&mut later.intent));
            swap(earlier, later);
        }
        is_same_member
    });
}

impl MemberChange {
    /// The removal of a member.
    #[must_use]
    pub fn removal() -> Self {
        Self { value: None, expires_at: None, intent: Intent::overwrite() }
    }

    /// The write to the member's cell, if it needs one.
    #[must_use]
    pub fn of_cell(self, cell: &Cell<'_>, kind: Kind, now_ms: u64) -> Option<Write> {
        let Self { value, expires_at, mut intent } = self;
        let Some(value) = value else {
            return cell.has_value().then_some(Write { change: Change::Remove { seen: None }, intent });
        };
        intent.creates = intent.increment.is_some() && cell.value(now_ms).is_none();
        let change = match intent.delta(&value, expires_at) {
            Some(delta) if kind == Kind::Hash && !cell.is_expired(now_ms) => Change::Add(delta),
            _ => Change::Put { value, expires_at, seen: None },
        };
        Some(Write { change, intent })
    }

    fn writes_value(&self) -> bool {
        self.value.is_some() && (self.intent.overwrites || self.intent.increment.is_some())
    }
}

impl KeyChange {
    /// The end of a key that has no member left.
    #[must_use]
    pub fn emptied(name: Bytes) -> Self {
        Self { name, is_cleared: true, intent: Intent::overwrite(), ..Self::default() }
    }

    /// Removes some members before the other changes.
    pub fn remove_first(&mut self, subkeys: Vec<Subkey>) {
        self.members.splice(..0, subkeys.into_iter().map(|subkey| (subkey, MemberChange::removal())));
        compact(&mut self.members);
    }

    /// The write to the header in a quorum bucket, if it needs one. `stored` is the header so far, and `cells` a view of it.
    #[must_use]
    pub fn of_merging_header(
        &self,
        stored: &Cell<'_>,
        mut cells: Cells<'_>,
        removal: Removal,
        now_ms: u64,
    ) -> Option<Write> {
        let mut intent = self.intent.clone();
        let change = match &self.header {
            None if matches!(removal, Removal::Clearing) => {
                // A request that has found no member under a header must leave those that are on their way.
                let was_found = cells.value().is_some() && (self.is_cleared || !cells.has_late_writes);
                if was_found || self.is_deleted && stored.is_emptied() {
                    cells.remove();
                } else {
                    cells.bury();
                }
                return cells.into_write();
            }
            None => {
                let stays = matches!(removal, Removal::Singly { awaits_member: true });
                let is_singly = matches!(removal, Removal::Singly { .. });
                if is_singly && self.members.is_empty() && (stays || stored.is_emptied()) {
                    return None;
                }
                intent = if stays { Intent::default() } else { Intent::presence(Presence::Emptied) };
                Change::Remove { seen: None }
            }
            Some(header) if header.kind == Kind::String => {
                match intent.delta(&header.value, header.expires_at) {
                    Some(delta) if cells.kind() == Kind::String => cells.add(delta),
                    _ => cells.put(header.value.clone(), header.expires_at),
                }
                cells.into_change()?
            }
            Some(header) => {
                let expires_at = header.expires_at;
                let has_members = cells.value().is_some() || stored.is_emptied_at(now_ms);
                if self.members.iter().any(|(_, member)| member.writes_value()) {
                    intent.presence = Some(Presence::Added);
                } else if stored.is_emptied() {
                    intent.presence = Some(Presence::Found);
                }
                let clears = self.is_cleared && matches!(removal, Removal::Clearing);
                if clears || !has_members || stored.member_kind() != header.kind {
                    Change::Clear { value: Some(CREATED.into()), expires_at }
                } else {
                    Change::Put { value: CONTINUED.into(), expires_at, seen: None }
                }
            }
        };
        if let Removal::Held(held) = removal {
            intent.clears = Some(Box::new(held));
        }
        Some(Write { change, intent })
    }
}

/// The write that gives an emptied header its value back, because a member is left.
#[must_use]
pub fn revival(header: &Cell<'_>) -> Write {
    let change = Change::Put { value: CONTINUED.into(), expires_at: header.deadline(), seen: None };
    Write { change, intent: Intent::presence(Presence::Found) }
}

/// Whether a header is that of a collection with members from earlier writes.
#[must_use]
pub fn is_continued(header: &Cell<'_>) -> bool {
    header.kind() != Kind::String && header.value(0).is_some_and(|value| *value.bytes == *CONTINUED)
}
