//! One stored, versioned value: its concurrent siblings and its causal context.
//!
//! A write supersedes the siblings that its coordinator held. Siblings that the coordinator had not seen
//! remain. Counters are siblings too: each actor keeps one running sum, so concurrent increments on different
//! replicas add up. A register or tombstone that replaces sums records them as its baselines. If such a sum
//! grows concurrently, only the growth counts. If several baselines name one sum, its dot decides which is
//! the latest, not a clock.
//!
//! Invariant: `context` covers the dot of every sibling; merging is commutative, associative, idempotent.
//! Source: Preguiça et al., "Dotted Version Vectors" (2010); Shapiro et al., CRDT report (2011), PN-counter.

mod codec;
mod kind;
mod notes;
mod plain;
mod resolve;
mod retired;
mod saved;
mod siblings;
mod traces;

use std::borrow::Cow;
use std::cmp::Reverse;

use slipring_model::{Dot, Mutant, Timestamp, VersionVector};

pub use codec::InvalidCell;
pub use kind::Kind;
pub use plain::{PlainCell, with_cell};
pub use resolve::{Value, ValueKind, integer};
pub use retired::Retired;
pub use saved::{SavedRecord, SavedWrite};
pub use siblings::Siblings;

use crate::Change;
use notes::Note;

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
    /// The Unix time in milliseconds at which the value expires.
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

impl<'a> Cell<'a> {
    /// Merges two cells. A sibling survives if the other cell holds it too or has not seen it.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let survives = |sibling: &Sibling<'_>, there: &Cell<'_>| {
            !there.context.covers(sibling.dot)
                || there.siblings.iter().any(|held| held.dot == sibling.dot)
                || Mutant::AddOnMerge.is_planted() && matches!(sibling.content, Content::Sum(_))
        };
        let from_other: Vec<Sibling<'a>> = other
            .siblings
            .iter()
            .filter(|sibling| {
                survives(sibling, &self)
                    && !self.siblings.iter().any(|held| held.dot == sibling.dot)
                    && !(Mutant::KeepOwn.is_planted()
                        && self.siblings.iter().any(|own| survives(own, &other)))
            })
            .cloned()
            .collect();
        let mut siblings = self.siblings;
        siblings.retain(|sibling| survives(sibling, &other));
        from_other.into_iter().for_each(|sibling| siblings.push(sibling));
        siblings.sort_by_key(|sibling| sibling.dot);
        let mut context = self.context;
        context.join(&other.context);
        Self { siblings, context }
    }

    /// One cell for each actor with a sibling, which knows nothing of the other such actors. Their merge is this cell.
    #[must_use]
    #[doc(hidden)]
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
            && !Mutant::AddOnMerge.is_planted()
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
            Change::Add(delta) => self.increased(*delta, (dot, stamp), false),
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
        let cleared = Some(Box::new(self.context.clone()));
        let mut cell = self.superseded(None, content, expires_at, dot, stamp);
        cell.siblings.iter_mut().for_each(|sibling| sibling.cleared.clone_from(&cleared));
        cell
    }

    /// The same header, in which the write `dot` says that the key has cells with subkeys. A later deletion then clears them.
    ///
    /// Older writes stay as they are, because a dot names the same content on every replica.
    #[must_use]
    pub fn with_cells(mut self, dot: Dot) -> Self {
        for sibling in self.siblings.iter_mut().filter(|sibling| sibling.dot == dot) {
            sibling.cleared.get_or_insert_default();
        }
        self
    }

    /// All writes that clearings of the key had seen, if this is the header of a key with subkeys.
    #[must_use]
    #[inline]
    pub fn cleared(&self) -> Option<Box<VersionVector>> {
        let mut cleared = self.siblings.iter().filter_map(|sibling| sibling.cleared.as_ref());
        let mut all = cleared.next()?.clone();
        cleared.for_each(|more| all.join(more));
        Some(all)
    }

    /// Whether the key of this header was cleared after all these writes to one of its cells.
    #[must_use]
    pub fn has_cleared(&self, writes: &[Dot]) -> bool {
        let cleared = self.siblings.iter().filter_map(|sibling| sibling.cleared.as_ref());
        writes.iter().all(|write| cleared.clone().any(|cleared| cleared.covers(*write)))
    }

    /// The same cell without the writes that a clearing of its key had seen.
    #[must_use]
    pub fn after(mut self, cleared: &VersionVector) -> Self {
        self.siblings.retain(|sibling| !cleared.covers(sibling.dot) || Mutant::ForgetClearing.is_planted());
        self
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

    /// The same cell without the bytes of values that expired by `now_ms`; `None` if none has.
    #[must_use]
    pub fn expired(mut self, now_ms: u64) -> Option<Self> {
        let mut dropped = false;
        for sibling in self.siblings.iter_mut() {
            let is_over = sibling.expires_at.is_some_and(|at| at <= now_ms);
            if is_over && matches!(sibling.content, Content::Register(_)) {
                sibling.content = Content::Expired;
                dropped = true;
            }
        }
        dropped.then_some(self)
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
        let mut baselines = self.sums();
        if seen.is_none() {
            // These sums can grow no more.
            baselines.retain(|(sum, _)| !self.context.covers(Dot::all_until(sum.actor)));
        }
        let sibling = Sibling { dot, stamp, expires_at, content, baselines, cleared: self.cleared() };
        match seen {
            None => self.siblings = Siblings::one(sibling),
            Some(seen) => {
                self.siblings.retain(|sibling| !seen.covers(sibling.dot));
                self.siblings.push(sibling);
                self.siblings.sort_by_key(|sibling| sibling.dot);
            }
        }
        self.context.add(dot);
        self
    }

    /// Raises the running sum of the dot's actor. Sums wrap around, because only their growth matters.
    ///
    /// With `may_begin`, a sum that was replaced begins again at 0. Otherwise it goes on from its baseline.
    fn increased(self, delta: i64, (dot, stamp): (Dot, Timestamp), may_begin: bool) -> Self {
        let own = self.siblings.iter().find_map(|sibling| match sibling.content {
            Content::Sum(sum) if sibling.dot.actor == dot.actor => Some((sum, sibling.note(Note::Origin))),
            _ => None,
        });
        let (before, origin) = own.unwrap_or_else(|| match may_begin {
            true => (0, Some(dot.counter.cast_signed())),
            false => (
                self.sums().iter().find(|(last, _)| last.actor == dot.actor).map_or(0, |(_, sum)| *sum),
                None,
            ),
        });
        let baselines = origin.into_iter().map(|first| Note::Origin.of(first)).collect();
        let cleared = self.cleared();
        let mut siblings = self.siblings;
        siblings.retain(|sibling| {
            !(sibling.dot.actor == dot.actor && matches!(sibling.content, Content::Sum(_)))
        });
        let content = Content::Sum(before.wrapping_add(delta));
        siblings.push(Sibling { dot, stamp, expires_at: None, content, baselines, cleared });
        siblings.sort_by_key(|sibling| sibling.dot);
        let mut context = self.context;
        context.add(dot);
        Self { siblings, context }
    }

    /// The latest known running sum of every actor that ever incremented this cell, in actor order.
    fn sums(&self) -> Vec<(Dot, i64)> {
        let counts = |sibling: &Sibling<'_>| {
            matches!(sibling.content, Content::Sum(_)) || !sibling.baselines.is_empty()
        };
        if !self.siblings.iter().any(counts) {
            return Vec::new();
        }
        let own = self.siblings.iter().filter_map(|sibling| match sibling.content {
            Content::Sum(sum) => Some((sibling.dot, sum)),
            _ => None,
        });
        latest(own.chain(self.baselines()))
    }
}

/// The sum with the latest dot of each actor, in actor order.
fn latest(sums: impl Iterator<Item = (Dot, i64)>) -> Vec<(Dot, i64)> {
    let mut sums: Vec<(Dot, i64)> = sums.collect();
    if sums.len() < 2 {
        return sums;
    }
    sums.sort_unstable_by_key(|(dot, _)| (dot.actor, Reverse(dot.counter)));
    sums.dedup_by_key(|(dot, _)| dot.actor);
    sums
}

#[cfg(test)]
mod tests;
