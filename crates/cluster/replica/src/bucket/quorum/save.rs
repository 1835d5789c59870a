//! Reads the records of a quorum bucket for a backup.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::limits::{SCAN_PIECE_BYTES, SCAN_PIECE_RECORDS, TRANSACTION_BYTES_MAX};
use slipring_model::{Error, ErrorKind, Position, record_name};
use slipring_service::{Cell, SavedRecord};

use crate::bucket::records::verdicts::Headers;
use crate::bucket::{QuorumReplica, decode};
use crate::failure::stored;

impl QuorumReplica {
    /// The first records of a range that have a value, and the position of the rest. A large record comes alone.
    ///
    /// # Errors
    /// `Corrupt`: one of them is damaged. `Invalid`: the siblings of one have more than `bytes_max`.
    pub fn save_some(
        &self,
        range: RangeInclusive<Position>,
        bytes_max: usize,
    ) -> Result<(Vec<SavedRecord>, Option<Position>), Error> {
        let (mut found, mut bytes, mut last, mut next, mut is_damaged) = (Vec::new(), 0, None, None, false);
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            bytes += record.map_or(0, <[u8]>::len);
            if (found.len() >= SCAN_PIECE_RECORDS || bytes > SCAN_PIECE_BYTES)
                && last.is_some_and(|last| last != position)
            {
                next = Some(position);
                return false;
            }
            last = Some(position);
            let Some(cell) = self.decode(position, name, record) else {
                is_damaged = true;
                return false;
            };
            // A scan must not read other records, so a cell waits for its header as bytes.
            found.push(match record.filter(|_| record_name::is_cell(name)) {
                Some(record) => Err((Bytes::copy_from_slice(name), record.to_vec())),
                None => Ok(self.saved(name, &cell)),
            });
            true
        };
        self.engine.scan(self.id, range, None, visit).map_err(stored)?;
        if is_damaged {
            return Err(Error::new(ErrorKind::Corrupt, "a record is damaged on this node"));
        }
        let (mut records, mut headers) = (Vec::with_capacity(found.len()), Headers::default());
        for one in found {
            let record = one.or_else(|(name, record)| self.saved_cell(&name, &record, &mut headers))?;
            if record.bytes() > bytes_max {
                let key = record_name::key_of(&record.name).escape_ascii().to_string();
                let message = format!(
                    "the siblings of the key {key} have more than {} MiB together; finish the upgrade, or write the key again",
                    bytes_max >> 20
                );
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            records.extend((!record.writes.is_empty()).then_some(record));
        }
        Ok((records, next))
    }

    fn saved_cell(&self, name: &Bytes, record: &[u8], headers: &mut Headers) -> Result<SavedRecord, Error> {
        let header = decode(headers.of(self, name)?.map(|(_, record)| &record[..]))?;
        Ok(match header.cleared().filter(|_| header.has_value()) {
            Some(cleared) => self.saved(name, &decode(Some(record))?.after(&cleared)),
            None => SavedRecord::removed(name.clone()),
        })
    }

    fn saved(&self, name: &[u8], cell: &Cell<'_>) -> SavedRecord {
        let mut record = SavedRecord::of(name, cell);
        // No client of such a bucket sees a loser, unless it is small and merges.
        if self.policy.service == "kv" && !self.policy.keeps_siblings() {
            if cell.value(0).is_none() {
                record.writes.clear();
            }
            while record.writes.len() > 1 && record.bytes() > TRANSACTION_BYTES_MAX {
                record.writes.remove(0);
            }
        }
        record
    }
}
