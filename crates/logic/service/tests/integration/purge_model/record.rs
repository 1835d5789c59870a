//! The record of one key on one replica, beside its twin: the cell that the replica would have without a purge.
//!
//! The twin gets the same writes and messages, but it knows no floors and is never removed.
//!
//! Source: `Partition::change`, `Partition::merge` and `Piece::add` of `slipring-replica`.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use slipring_model::{Dot, Floor, Floors, Timestamp};
use slipring_service::{Cell, Change, Content};
use xxhash_rust::xxh3::xxh3_64;

/// An empty cell stands for an absent record. Many states share one record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record(Arc<Cells>);

#[derive(Debug, Default)]
struct Cells {
    cell: Cell<'static>,
    twin: Cell<'static>,
    /// The hash of both encodings.
    hash: u64,
}

impl Record {
    fn new(cell: Cell<'static>, twin: Cell<'static>) -> Self {
        let mut bytes = Vec::with_capacity(128);
        cell.encode(&mut bytes);
        twin.encode(&mut bytes);
        Self(Arc::new(Cells { cell, twin, hash: xxh3_64(&bytes) }))
    }

    pub(crate) fn cell(&self) -> &Cell<'static> {
        &self.0.cell
    }

    pub(crate) fn is_absent(&self) -> bool {
        self.cell().context.is_empty()
    }

    /// Whether the replica has had a record, and has none now.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_absent() && !self.0.twin.context.is_empty()
    }

    /// The record after a write.
    pub(crate) fn changed(
        &self,
        change: &'static Change,
        dot: Dot,
        stamp: Timestamp,
        floors: &Floors,
    ) -> Self {
        let cell = match floors.epoch {
            0 => self.cell().clone().changed(change, dot, stamp),
            _ => self.cell().clone().changed_above(change, dot, (stamp, stamp)),
        };
        Self::new(cell, self.0.twin.clone().changed(change, dot, stamp))
    }

    /// The record after it has received another one.
    pub(crate) fn merged(&self, other: &Self, floors: &Floors) -> Self {
        if self == other {
            return self.clone();
        }
        Self::new(self.merged_cell(other, floors), self.0.twin.clone().merge(other.0.twin.clone()))
    }

    /// Whether an exchange would bring this record anything from another one. Its pages leave out swept traces.
    pub(crate) fn lacks(&self, other: &Self, floors: &Floors) -> bool {
        let is_listed = !other.is_absent() && !other.cell().is_under(floors.swept);
        is_listed && self != other && self.merged_cell(other, floors) != *self.cell()
    }

    /// Whether it is a trace that the replica may remove.
    pub(crate) fn is_due(&self, swept: Floor) -> bool {
        self.cell().is_spent() && self.cell().end().is_some_and(|end| swept.covers(end))
    }

    pub(crate) fn removed(&self) -> Self {
        Self::new(Cell::default(), self.0.twin.clone())
    }

    /// Whether the cell has a value or a sum that the twin has replaced.
    pub(crate) fn has_deleted_value(&self) -> bool {
        has_more(self.cell(), &self.0.twin)
    }

    /// Whether the twin has a value or a sum that the cell lacks.
    pub(crate) fn has_lost_value(&self) -> bool {
        has_more(&self.0.twin, self.cell())
    }

    /// Whether a reader gets the same value from the cell and from its twin.
    pub(crate) fn is_exact(&self) -> bool {
        self.cell().value(0) == self.0.twin.value(0)
    }

    fn merged_cell(&self, other: &Self, floors: &Floors) -> Cell<'static> {
        let (ours, theirs) = (self.cell(), other.cell());
        if self.is_absent() && theirs.is_under(floors.swept) {
            Cell::default()
        } else if theirs.replaces(ours) {
            theirs.clone()
        } else {
            ours.clone().merge_above(theirs.clone(), floors.seen)
        }
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.0.hash == other.0.hash
    }
}

impl Hash for Record {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.hash.hash(hasher);
    }
}

fn has_more(cell: &Cell<'_>, other: &Cell<'_>) -> bool {
    let mut live = cell.siblings.iter().filter(|sibling| sibling.content != Content::Tombstone);
    live.any(|sibling| other.siblings.iter().all(|held| held.dot != sibling.dot))
}
