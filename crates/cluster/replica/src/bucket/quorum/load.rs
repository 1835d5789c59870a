//! Stores the keys of a backup or a conversion in a quorum bucket, and returns the copies that other replicas need.

use bytes::Bytes;
use slipring_model::{Error, Position};
use slipring_service::keyspace::KeyCopy;
use slipring_service::{Bundle, Cell, SavedRecord};

use crate::bucket::records::load::{Author, Loaded};
use crate::bucket::write_set::WriteSet;
use crate::bucket::{CellAddress, Partition, QuorumReplica, Refusal};
use crate::failure::too_late;

impl QuorumReplica {
    /// Writes some keys of one partition. Returns their cells, also those that it had already: other replicas may still lack them.
    ///
    /// # Errors
    /// The partition has a later layout, a record is damaged, or there is no room. Some keys may be written.
    pub fn load(
        &self,
        keys: &[&[SavedRecord]],
        address: &CellAddress<'_>,
        (now_ms, epoch): (u64, u64),
    ) -> Result<Vec<(Bytes, Bytes)>, Refusal> {
        let partition = &mut *self.enter(address.position)?;
        partition.admit(epoch)?;
        let wall_ms = (address.wall_ms)().ok_or_else(too_late)?;
        let stamp = &|partition: &Partition, cell: &Cell<'_>| partition.next_stamp(wall_ms, cell);
        let (author, mut cells, mut batch) =
            (Author { address, stamp, now_ms, has_members: true }, Vec::new(), WriteSet::default());
        for key in keys {
            if key.first().is_some_and(|header| batch.has(Position::of(&header.name))) {
                self.store_all(partition, &std::mem::take(&mut batch))?;
            }
            let read = |record: &SavedRecord| {
                Ok(self.cell(Position::of(&record.name), &record.name)?.map(Vec::from))
            };
            let stored = key.iter().map(read).collect::<Result<_, Error>>()?;
            for Loaded { name, record, difference } in partition.load(key, stored, &author)? {
                if let Some(difference) = difference {
                    self.check_room(
                        &name,
                        record.as_ref().map_or(0, Vec::len),
                        &difference,
                        Some(address.others),
                    )?;
                    batch.add_record(Position::of(&name), &name, &difference, record.as_deref());
                }
                cells.extend(record.map(|record| (name, record.into())));
            }
        }
        partition.trim_scratch();
        self.store_all(partition, &batch)?;
        Ok(cells)
    }

    /// Replaces keys of one partition in the target of a conversion. Returns the name of each with the copy for other replicas,
    /// unless it continues a key that is gone.
    ///
    /// # Errors
    /// As [`QuorumReplica::load`].
    pub fn overwrite(
        &self,
        keys: &[KeyCopy],
        address: &CellAddress<'_>,
        now_ms: u64,
        epoch: u64,
    ) -> Result<Vec<(Bytes, Bytes)>, Refusal> {
        let partition = &mut *self.enter(address.position)?;
        partition.admit(epoch)?;
        let wall_ms = (address.wall_ms)().ok_or_else(too_late)?;
        let stamp = &|partition: &Partition, cell: &Cell<'_>| partition.next_stamp(wall_ms, cell);
        let author = Author { address, stamp, now_ms, has_members: true };
        let read = |name: &Bytes| Ok(self.cell(Position::of(name), name)?.map(Vec::from));
        let mut copies = Vec::new();
        let mut batch = WriteSet::default();
        for key in keys {
            let name = &key.header.name;
            if batch.has(Position::of(name)) {
                self.store_all(partition, &std::mem::take(&mut batch))?;
            }
            let stored = key.records().map(|record| read(&record.name)).collect::<Result<_, Error>>()?;
            let Some(written) = partition.overwrite(key, stored, &author)? else { continue };
            for Loaded { name, record, difference } in &written {
                let Some(difference) = difference else { continue };
                self.check_room(name, record.as_ref().map_or(0, Vec::len), difference, Some(address.others))?;
                batch.add_record(Position::of(name), name, difference, record.as_deref());
            }
            let mut cells = written.iter().filter_map(|one| Some((&one.name[..], one.record.as_deref()?)));
            let copy = match key.header.has_cells || written.len() > 1 {
                true => Some(Bundle::encode_cells(cells)),
                false => cells.next().map(|(_, cell)| Bytes::copy_from_slice(cell)),
            };
            copies.extend(copy.map(|copy| (name.clone(), copy)));
        }
        partition.trim_scratch();
        self.store_all(partition, &batch)?;
        Ok(copies)
    }
}
