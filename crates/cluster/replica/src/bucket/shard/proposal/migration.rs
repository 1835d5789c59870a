//! Moves the pages that lie under the key of their collection into an [object](Home).
//!
//! A step is a part of an entry: it writes some pages under their new names, removes the old ones, and notes in the header how far it has
//! come. So the records alone tell a new leader, a backup or a conversion where each page is.
//!
//! Invariant: no watch and no transaction mistakes a step for a change of its key.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position, Room, record_name};
use slipring_service::keyspace::{Home, ShardRecord, page_name, page_number};

use super::Proposal;
use super::objects::anchor;
use crate::bucket::decode;
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::scan::{PieceSize, WITHOUT_PAGES};
use crate::failure::stored;

/// The size of one step, which leaves most of its entry to the requests.
const STEP: PieceSize = PieceSize { records: 512, bytes: 256 * 1024 };
/// A removed page keeps its space until a compaction. A migration pauses before that could take the last room from clients.
const HEADROOM_BYTES: u64 = 4 * 1024 * 1024;

/// The result of [`Proposal::migrate`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationStep {
    /// The start of the next step. It lies before all changes of this step, which may yet be lost.
    pub next: Option<Position>,
    /// The bytes that the step has moved.
    pub moved_bytes: usize,
    /// Whether the step has stopped because a disk is nearly full.
    pub lacks_room: bool,
}

impl Proposal<'_> {
    /// Migrates the first keys of a range. It must make the first changes of the proposal, and follow the commit of the previous step.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn migrate(&mut self, range: RangeInclusive<Position>) -> Result<MigrationStep, Error> {
        assert!(self.writes.is_empty(), "a step finds pages only among the stored records");
        let mut found = Vec::new();
        let rest = self.bucket.skim_keys(range, STEP, |position, name, record| {
            if record_name::is_of_object(name) {
                // A restore leaves the object of a key that has expired since the backup.
                self.doubted_objects.insert(Bytes::copy_from_slice(name));
            } else if record_name::is_cell(name)
                || record.is_none_or(|record| record.is_empty() || is_unmigrated(record))
            {
                found.push((position, Bytes::copy_from_slice(name)));
            }
            true
        })?;
        let mut step = MigrationStep::default();
        for (position, name) in found {
            let key = name.slice_ref(record_name::split(&name).0);
            let has_pages = self.peek(&key, |header| Some(is_unmigrated(header)))? == Some(true);
            // A new revision would bring a flushed key back.
            if self.has_changed(&key) || !has_pages && key == name || self.is_flushed(&key)? {
                continue;
            }
            step.lacks_room = self.others != Some(Room::Ample) || !self.bucket.has_headroom(HEADROOM_BYTES);
            if step.lacks_room
                || self.is_locked(position)
                || step.moved_bytes >= STEP.bytes
                || has_pages && !self.is_drained()
            {
                step.next.get_or_insert(position);
                break;
            }
            if has_pages {
                step.next.get_or_insert(position);
                step.moved_bytes += self.move_pages(&key)?;
            } else {
                step.moved_bytes += self.move_cell(position, &name)?;
            }
        }
        step.next = step.next.or(rest);
        Ok(step)
    }

    /// Writes a stored cell again, which takes it out of the space of keys. No record changes, so this needs no entry.
    fn move_cell(&self, position: Position, name: &[u8]) -> Result<usize, Error> {
        let Some(record) = self.bucket.cell(position, name)? else { return Ok(0) };
        self.bucket.divide_spaces()?;
        self.bucket.engine.apply_unlogged(&[self.bucket.write(name, Some(&record))]).map_err(stored)?;
        Ok(record.len())
    }

    /// Moves the next pages of a collection. Returns their bytes.
    fn move_pages(&mut self, key: &Bytes) -> Result<usize, Error> {
        let position = Position::of(key);
        let record = self.peek(key, |record| Some(record.to_vec()))?.unwrap_or_default();
        let Some(header) = ShardRecord::decode(&record) else { return Ok(0) };
        let (home, value) = Home::split(header.kind, header.value);
        let (first, last) = position.of_cells().into_inner();
        let from = Position(first.0 + u64::from(home.as_ref().and_then(|home| home.unmoved).unwrap_or(0)));
        let mut cells = Vec::new();
        let mut is_damaged = false;
        let rest =
            self.bucket.scan_piece_in(WITHOUT_PAGES, from..=last, STEP, |position, name, record| {
                if let Some(number) = record_name::subkey_under(key, name).and_then(page_number) {
                    is_damaged |= self.bucket.decode(position, name, record).is_none();
                    cells.push((number, record.unwrap_or_default().to_vec()));
                }
                true
            })?;
        if is_damaged {
            return Err(Error::new(ErrorKind::Corrupt, "a page of the shard is damaged on this node"));
        }
        // Nothing fails from here on, so the header agrees with the pages.
        let creation = Difference::to_value(None, Counts::default(), None);
        let mut home = home.unwrap_or_else(|| {
            let home = Home::new(position, self.revision(), 0);
            self.put_own(&home.object, &creation, Some(anchor(key)));
            home
        });
        let cleared = decode(Some(&record))?.cleared().unwrap_or_default();
        let mut bytes = record.len();
        for (number, cell) in cells {
            if let Some(page) = decode(Some(&cell))?.after(&cleared).value(0) {
                let name = page_name(&home.object, number);
                self.put_own(
                    &name,
                    &creation,
                    Some(ShardRecord { value: &page.bytes, ..ShardRecord::default() }),
                );
                self.note_if_detached(&name);
            }
            self.discard(&page_name(key, number), &cell)?;
            bytes += cell.len();
        }
        home.unmoved = rest.map(|rest| rest.0 as u32);
        home.changed_at.get_or_insert(header.revision);
        let unseen = Difference { before: record.len(), is: Counts::default(), ..creation };
        self.put_own(key, &unseen, Some(ShardRecord { value: &home.join(value), ..header }));
        Ok(bytes)
    }
}

/// Whether a header may have pages under its key.
fn is_unmigrated(record: &[u8]) -> bool {
    ShardRecord::decode(record).is_some_and(|header| Home::is_missing(header.kind, header.value))
        || Home::in_record(record).is_some_and(|home| home.unmoved.is_some())
}
