//! Replaces damaged records by the cells of other replicas.

use bytes::Bytes;
use slipring_model::{Error, Floor, Position, record_name};
use slipring_service::Cell;

use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::partition::{decode, not_a_cell};
use crate::bucket::write_set::WriteSet;
use crate::bucket::{Locked, Partition, QuorumReplica, Refusal};
use crate::failure::{is_damage, stored};

impl QuorumReplica {
    /// Replaces a damaged record with the merge of `cells`. Removes the record if there are no cells.
    pub fn restore<'c>(
        &self,
        position: Position,
        key: &Bytes,
        cells: impl Iterator<Item = &'c [u8]>,
        epoch: u64,
    ) -> Result<(), Refusal> {
        let mut partition = self.enter(position)?;
        partition.admit(epoch)?;
        // A whole record was repaired since a request noted its damage.
        if self.whole_record(position, key)?.is_none() {
            let merged = merge_all(cells, partition.quorum.floors.seen)?;
            self.replace(&mut partition, position, key, merged, Counts::of_damaged())?;
        }
        self.damaged.lock().remove(&(position, key.clone()));
        Ok(())
    }

    /// Stores the merge of `cells` and of the own record, even if that is whole and has them all. The engine may then drop the
    /// file in which the record was.
    pub fn rewrite(
        &self,
        position: Position,
        key: &Bytes,
        cells: &[Bytes],
        epoch: u64,
    ) -> Result<(), Refusal> {
        let mut partition = self.enter(position)?;
        partition.admit(epoch)?;
        let own = self.whole_record(position, key)?;
        let was = match &own {
            Some(own) => Counts::of(&decode(own.as_deref())?),
            None => Counts::of_damaged(),
        };
        let merged =
            merge_all(own.iter().flatten().chain(cells).map(Bytes::as_ref), partition.quorum.floors.seen)?;
        self.replace(&mut partition, position, key, merged, was)?;
        self.damaged.lock().remove(&(position, key.clone()));
        Ok(())
    }

    /// Whether the key with this header is one packed record, which is damaged. The names of its members are then unknown.
    pub fn has_damaged_pack(&self, header: &[u8]) -> bool {
        self.hooks.packed.as_ref().is_some_and(|packed| packed.damaged_pack(header).is_some())
    }

    /// Removes the damaged pack of a key, after [`QuorumReplica::rewrite`] has stored all its records. They become readable at once.
    pub fn remove_damaged_pack(&self, header: &[u8], epoch: u64) -> Result<(), Refusal> {
        let position = Position::of(header);
        let partition = &mut *self.enter(position)?;
        partition.admit(epoch)?;
        if let Some(pack) = self.hooks.packed.as_ref().and_then(|packed| packed.damaged_pack(header)) {
            let mut batch = WriteSet::default();
            batch.remove(pack.position, header, Counts::default());
            // These may include members that only the pack had.
            partition.quorum.tree = None;
            partition.drop_indexes();
            self.store_all(partition, &batch)?;
            // The damaged key has counted as live, and no other replica has sent a header in its place.
            if self.cell(position, header)?.is_none() {
                partition.note(&self.live, (position, header), Counts::of_damaged(), Counts::default());
            }
        }
        self.damaged.lock().retain(|(_, name)| record_name::split(name).0 != header);
        Ok(())
    }

    /// The record of a key or its absence. `None` if it is damaged.
    #[expect(clippy::option_option, reason = "a whole store may lack the key")]
    fn whole_record(&self, position: Position, key: &[u8]) -> Result<Option<Option<Bytes>>, Error> {
        let mut whole = None;
        let keep = &mut |record: Option<&[u8]>| {
            whole = decode(record).is_ok().then(|| record.map(Bytes::copy_from_slice));
        };
        match self.engine.read(self.at(position, key), keep).map_err(stored) {
            Err(error) if !is_damage(&error) => Err(error),
            _ => Ok(whole),
        }
    }

    fn replace(
        &self,
        partition: &mut Partition,
        position: Position,
        key: &[u8],
        cell: Option<Cell<'_>>,
        was: Counts,
    ) -> Result<(), Error> {
        partition.has_dead_cells |=
            record_name::is_cell(key) || cell.as_ref().is_some_and(|cell| cell.cleared().is_some());
        partition.scratch.clear();
        cell.iter().for_each(|cell| cell.encode(&mut partition.scratch));
        let is = cell.as_ref().map(Counts::of).unwrap_or_default();
        let difference = Difference { before: 0, is_kept: cell.is_some(), was, is };
        self.store_one(Locked { partition, batch: None }, self.at(position, key), &difference, None)?;
        partition.trim_scratch();
        Ok(())
    }
}

fn merge_all<'c>(mut cells: impl Iterator<Item = &'c [u8]>, seen: Floor) -> Result<Option<Cell<'c>>, Error> {
    cells.try_fold(None, |merged: Option<Cell<'c>>, cell| {
        let cell = Cell::decode(cell).map_err(|_| not_a_cell())?;
        Ok(Some(match merged {
            None => cell,
            Some(before) => before.merge_above(cell, seen),
        }))
    })
}
