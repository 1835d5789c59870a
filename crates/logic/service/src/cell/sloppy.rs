//! The cells of a sloppy bucket. A stand-in and the replicas cannot see each other's writes, so timestamps must order them.
//!
//! Among values and deletions the latest wins anyway. This file covers the siblings that would outlive a later concurrent write.
//!
//! Invariant: only a later sibling removes another, and the context still covers the removed one, so the replicas converge.

use super::notes::Role;
use super::{Cell, Content, Sibling};
use crate::order::Rules;

#[doc(hidden)]
impl Cell<'_> {
    /// Whether a stand-in may keep this cell: it has one write, and any later write or deletion wins over it.
    #[must_use]
    pub fn suits_stand_in(&self, rules: &dyn Rules) -> bool {
        matches!(&*self.siblings, [only] if !only.is_sum() && !only.has_role())
            && self.values(0).all(|value| rules.merged(value, value).is_none())
    }

    /// The same cell without the siblings that a later write would have replaced, had it seen them.
    #[must_use]
    pub fn ordered_by_clock(self) -> Self {
        if self.siblings.len() < 2 {
            return self;
        }
        let emptied = self.siblings.iter().filter(|sibling| sibling.is(Role::Emptied));
        let emptied_at = emptied.map(|tombstone| tombstone.stamp).max();
        // A running sum does not tell which of its increments came before the overwrite, so a later increment keeps all sums.
        let overwritten_at = self
            .base()
            .filter(|base| base.dot.actor.is_stand_in() && self.sums().all(|sum| sum.stamp < base.stamp))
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
}

#[cfg(test)]
mod tests {
    use slipring_model::{Actor, Dot, Timestamp};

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
