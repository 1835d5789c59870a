//! The keys that a conversion moves to another slot, because it changes the bucket's `together`.
//!
//! The comparison of a dirty slot finds the deleted keys of that slot in the target. A moved key lies elsewhere there, so the slots
//! that such keys have gone to must be compared too.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{Position, Together};
use slipring_replica::DirtySet;

pub(super) struct MovedKeys {
    from: Together,
    to: Together,
    /// Their changed records, and the slots of the source in which unknown ones have changed.
    pub(super) dirty: DirtySet,
    /// The slots of those that were copied.
    source_slots: BTreeSet<u16>,
    target_slots: BTreeSet<u16>,
}

impl MovedKeys {
    pub(super) fn between(from: &Together, to: &Together) -> Self {
        Self {
            from: from.clone(),
            to: to.clone(),
            dirty: DirtySet::default(),
            source_slots: BTreeSet::new(),
            target_slots: BTreeSet::new(),
        }
    }

    pub(super) fn may_exist(&self) -> bool {
        self.from != self.to
    }

    /// Whether a record of the source belongs to such a key.
    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.to.rename(name).is_some()
    }

    /// The name that a record of the target has in the source, if that is another one.
    pub(super) fn in_source(&self, name: &[u8]) -> Option<Bytes> {
        self.from.rename(name).map(Bytes::from)
    }

    /// Notes that the target gets a key of the source.
    pub(super) fn note_copy(&mut self, name: &[u8]) {
        if let Some(in_target) = self.to.rename(name) {
            self.source_slots.insert(Position::of(name).slot().0);
            self.target_slots.insert(Position::of(&in_target).slot().0);
        }
    }

    /// The slots to compare because of the unknown changes.
    pub(super) fn take_dirty_slots(&mut self) -> BTreeSet<u16> {
        let mut slots = std::mem::take(&mut self.dirty.slots);
        if !slots.is_disjoint(&self.source_slots) {
            slots.extend(&self.target_slots);
        }
        slots
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::Slot;

    use super::*;

    #[test]
    fn unknown_changes_also_dirty_the_slots_to_which_their_keys_have_moved() {
        let to: Together = "jobs:".parse().expect("a rule");
        let mut moved = MovedKeys::between(Together::NONE, &to);
        let [Slot(job), Slot(user), Slot(group)] = [&b"jobs:1"[..], b"user:1", b"jobs:"].map(Slot::of);
        moved.note_copy(b"jobs:1");
        moved.note_copy(b"user:1");
        assert_eq!(moved.in_source(&to.name(b"jobs:1")), Some("jobs:1".into()));
        moved.dirty.slots.insert(user);
        assert_eq!(moved.take_dirty_slots(), [user].into());
        moved.dirty.slots.insert(job);
        assert_eq!(moved.take_dirty_slots(), [job, group].into());
        assert_eq!(moved.take_dirty_slots(), [].into());
    }
}
