//! Deletes the [objects](Home) of deleted keys.
//!
//! Many paths replace a header, and services know nothing of objects. So each path only reports the objects that it has seen, and one
//! rule decides: an object lives while the key in its anchor refers to it.

use bytes::Bytes;
use slipring_model::{Error, Position, planted};
use slipring_service::Change;
use slipring_service::keyspace::{Home, ShardRecord};

use super::{ADDRESS, Proposal};
use crate::bucket::decode;
use crate::bucket::records::live::Difference;
use crate::bucket::transaction::visit_cell;

impl Proposal<'_> {
    /// Deletes those of the possibly orphaned objects that have lost their keys. Their pages stay until a sweep.
    #[inline]
    pub(super) fn release_orphans(&mut self) {
        while let Some(object) = self.doubted_objects.pop_first() {
            self.release_orphan(&object);
        }
    }

    /// Deletes an object at the end of this proposal, if no key refers to it then.
    pub fn doubt_object(&mut self, object: &[u8]) {
        if self.may_detach {
            self.doubted_objects.insert(Bytes::copy_from_slice(object));
        }
    }

    /// Deletes an object that a transaction has filled, unless the transaction gave it a key. Returns `false` while the transaction runs.
    pub fn settle_object(&mut self, object: &Bytes) -> bool {
        self.release_orphan(object);
        !self.is_object_locked(object)
    }

    /// Deletes an object if it has lost its key.
    pub(super) fn release_orphan(&mut self, object: &Bytes) {
        // Planted bug: the object of a deleted collection stays.
        if self.others.is_some() && !planted("LeakObject") {
            // The bucket has noted the damage, and the GC scan meets the object again.
            let _unreadable = self.release_if_orphan(object);
        }
    }

    /// The name of the header to which a living object belongs.
    pub(super) fn owner_of(&self, object: &[u8]) -> Result<Option<Bytes>, Error> {
        self.peek(object, |anchor| Some(Bytes::copy_from_slice(ShardRecord::decode(anchor)?.value)))
    }

    fn release_if_orphan(&mut self, object: &Bytes) -> Result<(), Error> {
        let Some(record) = self.peek(object, |anchor| Some(anchor.to_vec()))? else { return Ok(()) };
        let Some(anchor) = ShardRecord::decode(&record) else { return Ok(()) };
        // A transaction may be filling it for a key that comes from another shard.
        if self.is_object_locked(object)
            || self.peek(anchor.value, Home::in_record)?.is_some_and(|home| home.object == object)
        {
            return Ok(());
        }
        if self.remove_piece(object) { Ok(()) } else { self.end_object(object, &record) }
    }

    /// Replaces the record of a living anchor by a tombstone.
    pub(super) fn end_object(&mut self, object: &Bytes, record: &[u8]) -> Result<(), Error> {
        let Some(anchor) = ShardRecord::decode(record) else { return Ok(()) };
        // Pages change without their anchor, so its tombstone must cover all revisions so far.
        let latest = ShardRecord { revision: self.revision(), ..anchor }.to_vec();
        let end = ADDRESS.edit(&Change::End, self.stamp());
        let difference = self.partition.change(Some(&latest), &decode(Some(&latest))?, &end);
        let difference = Difference { before: record.len(), ..difference };
        self.writes.add_record(Position::of(object), object, &difference, self.partition.record(&difference));
        self.partition.has_dead_cells = false;
        self.made.cleared.push(Position::of(object));
        Ok(())
    }

    /// Looks at the current record of a name, even if it has expired.
    pub(super) fn peek<R>(&self, name: &[u8], look: impl Fn(&[u8]) -> Option<R>) -> Result<Option<R>, Error> {
        let mut found = None;
        visit_cell(self.base, self.writes, Position::of(name), name, &mut |record, _| {
            found = record.and_then(&look)
        })?;
        Ok(found)
    }
}

/// The anchor of an object that belongs to the key with this header. The caller sets its revision.
pub(super) fn anchor(header: &[u8]) -> ShardRecord<'_> {
    ShardRecord { cleared: Some(0), value: header, ..ShardRecord::default() }
}
