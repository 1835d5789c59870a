//! The two ways in which a key with members ends.
//!
//! A *clearing* is one write to the header, whose version vector covers all members. Records travel singly, so it may cover writes that
//! its replica never held. That suits a plain deletion, which has read nothing. A request that has read members instead leaves a
//! tombstone for each, and an *emptied* header, which covers none.
//!
//! Invariant: a replica that holds a cleared sum keeps it as a baseline until the purge.

use slipring_model::{Dot, Floor, VersionVector, planted};

use super::notes::{Note, Role};
use super::sums::{Baseline, latest};
use super::{Cell, Content, Kind, Sibling};

impl Cell<'_> {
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
        let has_cleared_write = self.siblings.iter().any(|sibling| cleared.covers(sibling.dot));
        // Planted bug: a key that was cleared still has its old cells once it has a value again.
        if has_cleared_write && !planted("ForgetClearing") {
            let baselines = self.baselines_of(|sibling| cleared.covers(sibling.dot));
            self.siblings.retain(|sibling| !cleared.covers(sibling.dot));
            self.keep_baselines(baselines, None);
        }
        self
    }

    fn baselines_of(&self, is_cleared: impl Fn(&Sibling<'_>) -> bool) -> Vec<Baseline> {
        // Planted bug: the deletion of a key forgets the sums of its members.
        if planted("ClearWithoutBaselines") {
            return Vec::new();
        }
        self.siblings.iter().filter(|sibling| is_cleared(sibling)).flat_map(Sibling::replaced).collect()
    }
}

impl Cell<'_> {
    /// Whether this is the empty header that a service's key gets with its first cell.
    #[must_use]
    pub fn only_holds_cells(&self) -> bool {
        self.cleared().is_some()
            && self.kind() == Kind::String
            && self.value(0).is_some_and(|value| value.bytes.is_empty())
            && self.values(0).all(<[u8]>::is_empty)
    }

    /// Whether this header has no value because the members were removed one by one.
    #[must_use]
    pub fn is_emptied(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.is(Role::Emptied))
            && self.is_bare()
            && self.base().is_some_and(|base| base.content == Content::Tombstone)
    }

    /// Whether the header is emptied, and a member that arrived late would count at `now_ms`.
    #[must_use]
    pub fn is_emptied_at(&self, now_ms: u64) -> bool {
        self.is_emptied() && !self.is_expired(now_ms)
    }

    /// The kind of the members that count under this header, also if it is emptied.
    #[must_use]
    pub fn member_kind(&self) -> Kind {
        if !self.is_emptied() {
            return self.kind();
        }
        let emptied = self.siblings.iter().filter(|sibling| sibling.is(Role::Emptied));
        emptied.max_by_key(|sibling| (sibling.stamp, sibling.dot)).map_or(Kind::String, Sibling::kind)
    }

    /// Whether this header announces a member that is still on its way. `held` joins the contexts of the replica's members.
    #[must_use]
    pub fn awaits_member(&self, held: &VersionVector, seen: Floor) -> bool {
        self.siblings.iter().filter(|sibling| sibling.is(Role::Announcement)).any(|sibling| {
            let member = Dot { counter: sibling.dot.counter.saturating_sub(1), ..sibling.dot };
            sibling.stamp > seen.stamp && !held.covers(member) && !self.has_cleared(&[member])
        })
    }

    /// As [`Cell::merge_above`], for a member. A cleared sum becomes the baseline of the sum that has grown from it.
    ///
    /// Also returns whether a sum of `other` lacked its baseline, so that its sender needs the result.
    #[must_use]
    pub fn merge_member(self, other: Self, seen: Floor, cleared: &VersionVector) -> (Self, bool) {
        let is_cleared = |sibling: &Sibling<'_>| cleared.covers(sibling.dot);
        let mut baselines = self.baselines_of(is_cleared);
        baselines.extend(other.baselines_of(is_cleared));
        let mut merged = self.merge_above(other.clone(), seen);
        baselines.retain(|baseline| merged.sum_of(baseline.dot.actor).is_some_and(|sum| !is_cleared(sum)));
        merged.keep_baselines(baselines, None);
        let is_corrected = other.sums().any(|theirs| {
            merged.sums().any(|sum| sum.dot == theirs.dot && sum.carried().ne(theirs.carried()))
        });
        (merged, is_corrected)
    }

    /// Gives the write `dot` the baselines of the cleared siblings: those of `stored` that the write did not find in `visible`.
    pub fn keep_cleared_sums(&mut self, stored: &Cell<'_>, visible: &Cell<'_>, dot: Dot) {
        let is_cleared = |old: &Sibling<'_>| visible.siblings.iter().all(|sibling| sibling.dot != old.dot);
        self.keep_baselines(stored.baselines_of(is_cleared), Some(dot));
    }

    /// Whether the cell has a running sum, or the baseline of one.
    #[must_use]
    pub fn has_counted(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.replaced().next().is_some())
    }

    /// Whether the cell is a result of [`Cell::buried`].
    #[must_use]
    pub fn is_buried(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.is(Role::Buried))
            && self.siblings.iter().all(|sibling| sibling.content == Content::Tombstone)
    }

    /// The same member with tombstones in place of the writes that `header` has cleared. The purge removes them after the clearing has
    /// reached every replica, and all increments from before have arrived.
    #[must_use]
    pub fn buried(mut self, header: &Cell<'_>) -> Self {
        for sibling in self.siblings.iter_mut().filter(|sibling| header.has_cleared(&[sibling.dot])) {
            sibling.baselines = latest(sibling.replaced().filter(|_| !planted("ClearWithoutBaselines")));
            sibling.set_note(Note::Written, Some(header.last_write().0.cast_signed()));
            sibling.set_note(Note::Role, Some(Role::Buried as i64));
            sibling.content = Content::Tombstone;
            sibling.expires_at = None;
        }
        self
    }
}
