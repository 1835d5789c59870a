//! Facts about a write that travel among its baselines, under dots with the counter 0, which no write has.
//!
//! So the encoding of cells and their public fields stay as they are, and each fact merges with its sibling.

use slipring_model::{Actor, Dot};

use super::{Cell, Sibling};

/// The kinds of facts. The numbers are stored.
#[derive(Clone, Copy)]
pub(super) enum Note {
    /// The kind of a key that is no string.
    Kind = 0,
    /// The counter of the dot at which a running sum began. Earlier baselines belong to another sum.
    Origin = 1,
    /// The stamp of the time of a write, if its own stamp is older.
    Written = 2,
}

impl Note {
    const fn dot(self) -> Dot {
        Dot { actor: Actor { incarnation: self as u64, ..Actor::OF_SHARDS }, counter: 0 }
    }

    /// The baseline that has this note.
    pub(super) const fn of(self, value: i64) -> (Dot, i64) {
        (self.dot(), value)
    }
}

impl Sibling<'_> {
    #[inline]
    pub(super) fn note(&self, note: Note) -> Option<i64> {
        self.baselines.iter().find(|(dot, _)| *dot == note.dot()).map(|(_, value)| *value)
    }
}

impl Cell<'_> {
    /// The same cell, in which the write `dot` has a note.
    pub(super) fn with_note(mut self, dot: Dot, note: Note, value: i64) -> Self {
        for sibling in self.siblings.iter_mut().filter(|sibling| sibling.dot == dot) {
            sibling.baselines.push(note.of(value));
        }
        self
    }

    /// Every baseline of a sum.
    pub(super) fn baselines(&self) -> impl Iterator<Item = (Dot, i64)> {
        let all = self.siblings.iter().flat_map(|sibling| sibling.baselines.iter().copied());
        all.filter(|(dot, _)| dot.counter != 0)
    }
}
