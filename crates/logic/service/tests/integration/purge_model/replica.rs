//! One replica of the key: its record in memory and on disk, its floors, and the stamps of its writes.
//!
//! Source: `Bucket::raise`, `Bucket::stock` and `Partition::next_stamp` of `slipring-replica`.

use std::hash::{Hash, Hasher};

use slipring_model::{Actor, Dot, Floors, Timestamp};
use slipring_service::Change;

use super::record::Record;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Replica {
    pub(crate) record: Record,
    /// The record at the last sync. `None` if this replica will not lose power, so that its syncs add no states.
    pub(crate) synced: Option<Record>,
    /// The floors of the layout that it has adopted. Their epoch is its fence.
    pub(crate) floors: Floors,
    actor: Actor,
    last_stamp: Timestamp,
}

impl Replica {
    pub(crate) fn new(assignment: u64, may_lose_power: bool) -> Self {
        Self {
            record: Record::default(),
            synced: may_lose_power.then(Record::default),
            floors: Floors::default(),
            actor: Actor { assignment, incarnation: 1 },
            last_stamp: Timestamp::default(),
        }
    }

    /// The stamp that it reports to a round.
    pub(crate) fn latest(&self) -> Timestamp {
        self.record.cell().end().map_or(self.last_stamp, |end| end.stamp.max(self.last_stamp))
    }

    pub(crate) fn write(&mut self, change: &'static Change, counter: u64, wall_ms: u64) {
        self.last_stamp = Timestamp::next(wall_ms, self.last_stamp, self.record.cell().last_stamp());
        let dot = Dot { actor: self.actor, counter };
        self.record = self.record.changed(change, dot, self.last_stamp, &self.floors);
    }

    pub(crate) fn merge(&mut self, received: &Record) {
        self.record = self.record.merged(received, &self.floors);
        self.last_stamp = self.last_stamp.max(self.record.cell().last_stamp());
    }

    pub(crate) fn adopt(&mut self, floors: Floors) {
        self.floors = floors;
        self.last_stamp = self.last_stamp.max(floors.sealed.stamp);
    }

    pub(crate) fn sync(&mut self) {
        if let Some(synced) = &mut self.synced {
            *synced = self.record.clone();
        }
    }

    /// Loses power, and starts again with the latest layout.
    pub(crate) fn restart(&mut self, floors: Floors) {
        self.record = self.synced.take().expect("the scene lets this replica lose power");
        self.actor.incarnation += 1;
        self.last_stamp = Timestamp::default();
        self.adopt(floors);
    }
}

impl Hash for Replica {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { record, synced, floors, actor, last_stamp } = self;
        (record, synced, numbers(floors), actor.incarnation, last_stamp.0).hash(hasher);
    }
}

/// The numbers in which the floors of the model differ.
pub(crate) fn numbers(floors: &Floors) -> [u64; 4] {
    [floors.epoch, floors.sealed.stamp.0, floors.seen.stamp.0, floors.swept.stamp.0]
}
