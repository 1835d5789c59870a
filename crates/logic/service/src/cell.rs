//! One stored, versioned value: its concurrent siblings and its causal context.
//!
//! A write supersedes the siblings that its coordinator held. Siblings that the coordinator had not seen
//! remain. Increments (`sums`) and changes of the TTL (`ttl`) are siblings too, and supersede only their own kind.
//!
//! Invariant: `context` covers the dot of every sibling; merging is commutative, associative, idempotent.
//! Source: Preguiça et al., "Dotted Version Vectors" (2010); Shapiro et al., CRDT report (2011), PN-counter.

mod amount;
mod clearing;
mod codec;
mod extremes;
mod intent;
mod kind;
mod notes;
mod plain;
mod renewals;
mod resolve;
mod retired;
mod saved;
mod shard_record;
mod siblings;
mod sloppy;
mod sums;
mod tombstones;
mod ttl;

use std::borrow::Cow;

use slipring_model::{Dot, Timestamp, VersionVector, planted};

pub use amount::{score_of, sortable_score};
pub use codec::InvalidCell;
pub use extremes::Extreme;
pub(crate) use intent::Presence;
pub use intent::{Intent, Write};
pub use kind::{Kind, LOCK_MARK, QUEUE_MARK, UNSENT_PREFIX, is_lock, is_queue};
pub use plain::{PlainCell, with_cell};
pub use renewals::{LostRenewal, RenewedMembers, RenewedValue};
pub use resolve::{Value, ValueKind, integer};
pub use retired::Retired;
pub use saved::{SavedRecord, SavedWrite};
pub use shard_record::ShardRecord;
pub use siblings::Siblings;

use crate::Change;
use notes::{Note, Role};
use sums::latest;

/// The value of a collection's header, unless a cache must know that its write has created the key.
pub(crate) const CONTINUED: &[u8] = &[1];

/// A cell. Borrows its bytes from the buffer that it was decoded from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell<'a> {
    /// The values that no other value of this cell has seen, in dot order.
    pub siblings: Siblings<'a>,
    /// Every write that this cell has seen, including its siblings.
    pub context: VersionVector,
}

/// One surviving write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling<'a> {
    /// The dot of the write.
    pub dot: Dot,
    /// The time of the write, used to choose among concurrent ones.
    pub stamp: Timestamp,
    /// The Unix time in milliseconds at which the value expires, as its author knew it. See [`Cell::deadline_of`].
    pub expires_at: Option<u64>,
    /// The written content.
    pub content: Content<'a>,
    /// The running sums that this write replaced, each with the dot that last raised it. Empty unless
    /// counters were involved.
    pub baselines: Vec<(Dot, i64)>,
    /// In the header of a key with subkeys: all writes that the last clearing of the key had seen. Cells from these
    /// writes are dead. `None` if the key never had subkeys.
    pub cleared: Option<Box<VersionVector>>,
}

/// The content that one write left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// A value.
    Register(Cow<'a, [u8]>),
    /// The running sum of one actor's increments.
    Sum(i64),
    /// A deletion.
    Tombstone,
    /// An expired value without its bytes.
    Expired,
}

impl Sibling<'_> {
    /// A tombstone without baselines.
    fn new(dot: Dot, stamp: Timestamp, cleared: Option<Box<VersionVector>>) -> Self {
        Self { dot, stamp, expires_at: None, content: Content::Tombstone, baselines: Vec::new(), cleared }
    }

    /// Adds what another replica has learned about the same write: a role, or later baselines.
    fn join(&mut self, other: &Self) {
        match (self.is(Role::Buried), other.is(Role::Buried)) {
            _ if self.baselines == other.baselines => {}
            (true, false) => {}
            (false, true) => self.clone_from(other),
            _ => {
                let dropped = self.note(Note::Dropped);
                let mut other = other.clone();
                other.set_note(Note::Dropped, dropped);
                self.set_note(Note::Dropped, dropped);
                if self.baselines == other.baselines {
                    return;
                }
                // Both replicas must arrive at the same order, because digests depend on it.
                let mut joined = latest(self.carried().chain(other.carried()));
                for note in Note::SHARED {
                    let greater = if self.notes(note).lt(other.notes(note)) { &other } else { &*self };
                    joined.extend(greater.notes(note).map(|value| note.of(value)));
                }
                self.baselines = joined;
                self.set_note(Note::Dropped, dropped);
            }
        }
    }
}

impl<'a> Cell<'a> {
    /// Merges two cells. A sibling survives if the other cell holds it too or has not seen it.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let survives = |sibling: &Sibling<'_>, there: &Cell<'_>| {
            // Planted bug: a merge adds up two replicas' counts of the same increments.
            !there.context.covers(sibling.dot)
                || there.siblings.iter().any(|held| held.dot == sibling.dot)
                || planted("AddOnMerge") && matches!(sibling.content, Content::Sum(_))
        };
        let from_other: Vec<Sibling<'a>> = other
            .siblings
            .iter()
            .filter(|sibling| {
                // Planted bug: of two concurrent values, a merge keeps only the one that the replica had before.
                survives(sibling, &self)
                    && !self.siblings.iter().any(|held| held.dot == sibling.dot)
                    && !(planted("KeepOwn") && self.siblings.iter().any(|own| survives(own, &other)))
            })
            .cloned()
            .collect();
        let has_roles = self.has_roles() || other.has_roles();
        let baselines = has_roles.then(|| self.baselines().chain(other.baselines()).collect());
        let mut siblings = self.siblings;
        siblings.retain(|sibling| survives(sibling, &other));
        from_other.into_iter().for_each(|sibling| siblings.push(sibling));
        siblings.sort_by_key(|sibling| sibling.dot);
        let mut context = self.context;
        context.join(&other.context);
        let mut merged = Self { siblings, context };
        if let Some(baselines) = baselines {
            merged.join_siblings(&other);
            merged.keep_baselines(baselines, None);
        }
        merged
    }

    fn join_siblings(&mut self, other: &Self) {
        let twin = |dot| other.siblings.iter().find(|twin| twin.dot == dot);
        for sibling in self.siblings.iter_mut() {
            if let Some(twin) = twin(sibling.dot) {
                sibling.join(twin);
            }
        }
        // A renewal travels with the value that it saw, so a replica that has dropped this value gets it back.
        let renewed: Vec<Dot> = self
            .siblings
            .iter()
            .filter(|sibling| self.lacks_bytes(sibling))
            .map(|sibling| sibling.dot)
            .collect();
        for sibling in self.siblings.iter_mut().filter(|sibling| renewed.contains(&sibling.dot)) {
            sibling.content = match twin(sibling.dot).map(|twin| &twin.content) {
                Some(register @ Content::Register(_)) => register.clone(),
                // These headers have no bytes of a user.
                _ if sibling.cleared.is_some() && sibling.has_kind() => Content::Register(CONTINUED.into()),
                _ if sibling.cleared.is_some() && sibling.is(Role::Placeholder) => {
                    Content::Register(Cow::default())
                }
                _ => continue,
            };
            sibling.set_note(Note::Dropped, None);
        }
    }

    /// Puts a new write in place of some siblings.
    fn replace(&mut self, is_replaced: impl Fn(&Sibling<'_>) -> bool, sibling: Sibling<'a>) {
        self.context.add(sibling.dot);
        self.siblings.retain(|old| !is_replaced(old));
        self.siblings.push(sibling);
        self.siblings.sort_by_key(|sibling| sibling.dot);
    }

    /// One cell for each actor with a sibling, which knows nothing of the other such actors. Their merge is this cell.
    #[must_use]
    pub fn parts(&self) -> Vec<Self> {
        let mut actors: Vec<_> = self.siblings.iter().map(|sibling| sibling.dot.actor).collect();
        actors.dedup();
        let part = |actor| {
            let mut part = self.clone();
            part.siblings.retain(|sibling| sibling.dot.actor == actor);
            let others = || self.siblings.iter().filter(|sibling| sibling.dot.actor != actor);
            let hides =
                |entry: &Dot| others().any(|other| VersionVector::from_iter([*entry]).covers(other.dot));
            let own = part.siblings.iter().map(|sibling| sibling.dot);
            part.context = self.context.iter().filter(|entry| !hides(entry)).chain(own).collect();
            part
        };
        actors.into_iter().map(part).collect()
    }

    /// Whether this cell has seen all writes of `older`, and has only newer ones. A merge of both is this cell then.
    #[must_use]
    #[inline]
    pub fn replaces(&self, older: &Cell<'_>) -> bool {
        self.context.descends(&older.context)
            && self.siblings.iter().all(|sibling| !older.context.covers(sibling.dot))
            && !(self.has_exact_sums() && older.baselines().next().is_some())
            && !planted("AddOnMerge")
    }

    /// The newest stamp among the siblings. A new write must have a later one.
    #[must_use]
    #[inline]
    pub fn last_stamp(&self) -> Timestamp {
        self.siblings.iter().map(|sibling| sibling.stamp).max().unwrap_or_default()
    }

    /// The cell after `change`, written as `dot` at `stamp` by the replica that holds this cell.
    #[must_use]
    pub fn changed(self, change: &'a Change, dot: Dot, stamp: Timestamp) -> Self {
        match change {
            Change::Put { value, expires_at, seen } => {
                let content = Content::Register(Cow::Borrowed(value));
                self.superseded(seen.as_ref(), content, *expires_at, dot, stamp)
            }
            Change::Remove { seen } => self.superseded(seen.as_ref(), Content::Tombstone, None, dot, stamp),
            Change::Add(delta) => self.increased(*delta, dot, stamp, false),
            Change::Clear { value, expires_at } => {
                let value = value.as_ref().map(|value| Content::Register(Cow::Borrowed(value)));
                self.cleared_by(value.unwrap_or(Content::Tombstone), *expires_at, dot, stamp)
            }
            // The key has no cells, so a later increment may stay a sum.
            Change::End
                if self.cleared().is_none() && self.losers().next().is_some() && self.value(0).is_none() =>
            {
                self.superseded(None, Content::Tombstone, None, dot, stamp)
            }
            Change::End => self.cleared_by(Content::Tombstone, None, dot, stamp),
        }
    }

    /// The header after a clearing of its key: one sibling, which covers all cells.
    fn cleared_by(self, content: Content<'a>, expires_at: Option<u64>, dot: Dot, stamp: Timestamp) -> Self {
        let mut cleared = self.cleared().unwrap_or_default();
        cleared.join(&self.context);
        let cleared = Some(cleared);
        let mut cell = self.superseded(None, content, expires_at, dot, stamp);
        cell.siblings.retain(|sibling| sibling.dot == dot);
        cell.siblings.iter_mut().for_each(|sibling| sibling.cleared.clone_from(&cleared));
        cell
    }

    /// Whether only deletions and expired values are left.
    #[must_use]
    #[inline]
    pub fn is_bare(&self) -> bool {
        self.siblings.iter().all(|sibling| matches!(sibling.content, Content::Tombstone | Content::Expired))
    }

    /// The same cell with tombstones in place of its values. Another replica needs no more to delete the same
    /// values.
    #[must_use]
    pub fn without_values(mut self) -> Self {
        for sibling in self.siblings.iter_mut() {
            if matches!(sibling.content, Content::Register(_) | Content::Expired) {
                sibling.content = Content::Tombstone;
            }
        }
        self
    }

    /// Replaces the siblings that `seen` covers by one new sibling; all of them if `seen` is absent.
    fn superseded(
        mut self,
        seen: Option<&VersionVector>,
        content: Content<'a>,
        expires_at: Option<u64>,
        dot: Dot,
        stamp: Timestamp,
    ) -> Self {
        let mut baselines = latest(self.siblings.iter().flat_map(Sibling::replaced));
        if seen.is_none() {
            // These sums can grow no more.
            baselines.retain(|(sum, _)| !self.context.covers(Dot::all_until(sum.actor)));
        }
        let sibling = Sibling { dot, stamp, expires_at, content, baselines, cleared: self.cleared() };
        // A new header leaves the cells of its key, so they must still keep the key alive if it loses against a deletion.
        let keeps_cells = sibling.cleared.is_some() && sibling.content != Content::Tombstone;
        let is_replaced = |old: &Sibling<'_>| {
            seen.is_none_or(|seen| seen.covers(old.dot)) && !(keeps_cells && old.is(Role::Placeholder))
        };
        self.replace(is_replaced, sibling);
        self
    }
}

#[cfg(test)]
mod tests;
