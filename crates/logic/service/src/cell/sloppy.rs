//! The cells of a sloppy bucket. A stand-in and the replicas cannot see each other's writes, so timestamps must order them.
//!
//! Among values and deletions the latest wins anyway. This file covers the siblings that would outlive a later concurrent write.
//!
//! Invariant: only a later sibling removes another, and the context still covers the removed one, so the replicas converge.

use slipring_model::Dot;

use super::notes::{Note, Role};
use super::sums::latest;
use super::{Cell, Content, Sibling};
use crate::order::Rules;

impl Sibling<'_> {
    fn is_by_clock(&self) -> bool {
        self.note(Note::ByClock).is_some()
    }
}

impl Cell<'_> {
    /// The same cell, in which the deletion `dot` removes every write with an earlier stamp, whether it has seen that write or not.
    #[must_use]
    pub fn deleted_by_clock(self, dot: Dot) -> Self {
        self.with_note(dot, Note::ByClock, 1)
    }

    /// Whether a stand-in may keep this cell: it has one write, and any later write or deletion wins over it.
    #[must_use]
    pub fn suits_stand_in(&self, rules: &dyn Rules) -> bool {
        matches!(&*self.siblings, [only] if !only.is_sum() && !only.has_role())
            && self.values(0).all(|value| rules.merged(value, value).is_none())
    }

    /// The same cell without the siblings that a later write would have replaced, had it seen them.
    #[must_use]
    pub fn ordered_by_clock(mut self) -> Self {
        if self.siblings.len() < 2 {
            return self;
        }
        self.bury_deleted_values();
        let emptied = self.siblings.iter().filter(|sibling| sibling.is(Role::Emptied));
        let emptied_at = emptied.map(|tombstone| tombstone.stamp).max();
        // A running sum does not tell which of its increments came before the overwrite, so a later increment keeps all sums.
        let overwritten_at = self
            .base()
            .filter(|base| base.dot.actor.is_stand_in() || base.is_by_clock())
            .filter(|base| self.sums().all(|sum| sum.stamp < base.stamp))
            .map(|base| base.stamp);
        let is_outdated = |sibling: &Sibling<'_>| {
            if sibling.is_sum() || sibling.is_ttl() {
                return Some(sibling.stamp) < overwritten_at;
            }
            let is_string =
                matches!(sibling.content, Content::Register(_)) && !sibling.has_role() && !sibling.has_kind();
            is_string && Some(sibling.stamp) < emptied_at
        };
        let mut ordered = self.clone();
        ordered.siblings.retain(|sibling| !is_outdated(sibling));
        // Members would return without the sibling that has cleared them.
        if ordered.cleared() == self.cleared() { ordered } else { self }
    }

    /// Turns the values before a deletion by the clock into tombstones. Otherwise a collection, or a value that its service merges,
    /// would win over the deletion.
    ///
    /// Each keeps its baselines for a sum that grows later, and its clearing. The sweep then finds a header without a value, and
    /// clears its members as it does those of an expired key.
    fn bury_deleted_values(&mut self) {
        let deletions = self.siblings.iter().filter(|sibling| sibling.is_by_clock());
        let Some(deleted_at) = deletions.map(|deletion| deletion.stamp).max() else { return };
        for sibling in self.siblings.iter_mut().filter(|sibling| sibling.stamp < deleted_at) {
            // An emptied header would let members count that arrive late.
            if matches!(sibling.content, Content::Register(_) | Content::Expired) || sibling.is(Role::Emptied)
            {
                sibling.baselines = latest(sibling.carried());
                sibling.set_note(Note::Role, Some(Role::Buried as i64));
                sibling.content = Content::Tombstone;
                sibling.expires_at = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{Actor, Timestamp};

    use super::*;
    use crate::Change;
    use crate::cell::{Intent, Kind, Presence};

    const REPLICA: Dot = Dot { actor: Actor { assignment: 8, incarnation: 1 }, counter: 1 };
    const STAND_IN: Dot = Dot { actor: Actor::of_stand_in(4, 1), counter: 1 };

    /// The value after a stand-in has handed off "10", which it wrote at `stamp`.
    fn after_handoff(stored: &Cell<'_>, stamp: u64) -> Option<Vec<u8>> {
        let put = Change::Put { value: "10".into(), expires_at: None, seen: None };
        let held = Cell::default().changed(&put, STAND_IN, Timestamp(stamp));
        let merged = stored.clone().merge(held.clone()).ordered_by_clock();
        assert_eq!(merged.clone().merge(stored.clone()).merge(held), merged, "late copies change nothing");
        merged.value(0).map(|value| value.bytes.into_owned())
    }

    /// The cell after a deletion by the clock has arrived, which has not seen it.
    fn after_deletion<'c>(stored: &Cell<'c>, dot: Dot, stamp: u64) -> Cell<'c> {
        static REMOVAL: Change = Change::Remove { seen: None };
        let held = Cell::default().changed(&REMOVAL, dot, Timestamp(stamp)).deleted_by_clock(dot);
        let merged = stored.clone().merge(held.clone()).ordered_by_clock();
        assert_eq!(
            held.clone().merge(stored.clone()).ordered_by_clock(),
            merged,
            "the order does not matter"
        );
        assert_eq!(merged.clone().merge(stored.clone()).merge(held), merged, "late copies change nothing");
        assert_eq!(stored.clone().merge(merged.clone()), merged, "a stale replica learns the result");
        merged
    }

    #[test]
    fn deletion_removes_only_earlier_values_of_each_kind() {
        let put = Change::Put { value: "1".into(), expires_at: Some(9), seen: None };
        let add = Change::Add(5);
        let added = Intent::presence(Presence::Added);
        let with_members = |kind| Cell::default().updated(&put, &added, kind, REPLICA, Timestamp(2)).0;
        let cells = [
            Cell::default().changed(&put, REPLICA, Timestamp(2)),
            Cell::default().changed(&add, REPLICA, Timestamp(2)),
            with_members(Kind::Hash),
            with_members(Kind::String),
        ];
        let other_replica = Dot { actor: Actor { assignment: 9, incarnation: 1 }, counter: 1 };
        for stored in &cells {
            for author in [STAND_IN, other_replica] {
                assert_eq!(after_deletion(stored, author, 1).value(0), stored.value(0));
                let deleted = after_deletion(stored, author, 3);
                assert!(deleted.is_bare() && deleted.end().is_some(), "{deleted:?}");
                assert_eq!(deleted.cleared(), stored.cleared(), "the sweep must find the members");
            }
        }
    }

    #[test]
    fn overwrite_replaces_only_earlier_increments() {
        let add = Change::Add(5);
        let counter = Cell::default().changed(&add, REPLICA, Timestamp(2));
        assert_eq!(after_handoff(&counter, 3), Some(b"10".to_vec()));
        assert_eq!(after_handoff(&counter, 1), Some(b"15".to_vec()));
    }

    #[test]
    fn emptied_collection_removes_only_earlier_strings() {
        let removal = Change::Remove { seen: None };
        let intent = Intent::presence(Presence::Emptied);
        let (emptied, _) = Cell::default().updated(&removal, &intent, Kind::Set, REPLICA, Timestamp(2));
        assert_eq!(after_handoff(&emptied, 1), None);
        assert_eq!(after_handoff(&emptied, 3), Some(b"10".to_vec()));
    }
}
