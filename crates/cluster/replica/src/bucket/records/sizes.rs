//! The sizes of records, for the search for large keys.

use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Home, ShardRecord};

use super::scan::PieceSize;
use super::shards::is_flushed;
use super::verdicts::Headers;
use crate::bucket::RecordStore;

impl RecordStore {
    /// Visits one piece of the records from `from` to `end`: the position, the name, the bytes with the name, and whether the
    /// record has a value at `now_ms`. Returns the position of the next piece, if records are left.
    ///
    /// The records of an object get the names that they would have under its key.
    ///
    /// # Errors
    /// The engine has failed.
    pub fn sizes(
        &self,
        (from, end): (Position, Position),
        now_ms: u64,
        mut visit: impl FnMut(Position, &[u8], u64, bool),
    ) -> Result<Option<Position>, Error> {
        let mut records = Vec::new();
        let next = self.scan_piece(from..=end, PieceSize::USUAL, |position, name, record| {
            // A header counts with its object, and during its migration also with the pages under its key.
            if record.and_then(Home::in_record).is_none_or(|home| home.unmoved.is_some()) {
                let size = name.len() + record.map_or(0, <[u8]>::len);
                records.push((position, name.to_vec(), size, self.has_value(position, name, record, now_ms)));
            }
            true
        })?;
        let mut anchors = Headers::default();
        for (position, name, size, has_value) in records {
            if !record_name::is_of_object(&name) {
                visit(position, &name, size as u64, has_value);
                continue;
            }
            let anchor = anchors.of(self, &name)?.and_then(|(_, anchor)| ShardRecord::decode(anchor));
            let Some(ShardRecord { value: key, .. }) = anchor else { continue };
            if let (_, Some(subkey)) = record_name::split(&name) {
                visit(position, &record_name::of_cell(key, subkey), size as u64, has_value);
            } else if let Some(header) = self.cell(Position::of(key), key)? {
                let has_value = self.has_value(Position::of(key), key, Some(&header), now_ms);
                visit(position, key, (size + key.len() + header.len()) as u64, has_value);
            }
        }
        Ok(next)
    }

    fn has_value(&self, position: Position, name: &[u8], record: Option<&[u8]>, now_ms: u64) -> bool {
        self.decode(position, name, record).is_some_and(|cell| {
            cell.value(now_ms).is_some() && !is_flushed(self.flushed_until(position), name, &cell)
        })
    }
}
