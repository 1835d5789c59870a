//! The changes of a shard that no service makes: expiry, the deletion of all keys, and the removal of dead cells.
//!
//! They go through the log like any other change, so that all replicas keep the same records.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};

use super::super::dead_cells::{self, Found};
use super::super::decode;
use super::super::live::{Counts, Difference};
use super::Draft;
use crate::failure::stored;

impl Draft<'_> {
    /// Removes the value of a record if it has expired.
    ///
    /// # Errors
    /// The record is damaged, or the disk is full.
    pub fn expire(&mut self, name: &Bytes) -> Result<(), Error> {
        self.load(Position::of(name), name).map(drop)
    }

    /// Deletes the first keys of a range. Returns their number, and the position of the rest.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full. Some keys may be deleted.
    pub fn clear(&mut self, range: RangeInclusive<Position>) -> Result<(u64, Option<Position>), Error> {
        let (page, mut count) = (self.bucket.shard_page(range)?, 0);
        for (name, _) in page.records.iter().filter(|(name, _)| !record_name::is_cell(name)) {
            let record = self.load(Position::of(name), name)?;
            if decode(record.as_deref())?.has_value() {
                self.remove(name, record.as_deref())?;
                count += 1;
            }
        }
        Ok((count, page.next))
    }

    /// Removes the dead cells among the first records of a range, and the headers of deleted keys without cells. Returns the position of the rest.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn sweep(&mut self, range: RangeInclusive<Position>) -> Result<Option<Position>, Error> {
        let (page, mut cells, mut spent) = (self.bucket.brief_page(range)?, Vec::new(), Vec::new());
        for (name, record) in &page.records {
            let cell = decode(Some(record))?;
            if record_name::is_cell(name) {
                cells.push(Found::of(Position::of(name), name, &cell));
            } else if cell.is_bare() && !self.may_have_cells(name)? {
                spent.push(name.clone());
            }
        }
        spent.extend(dead_cells::dead_among(self.bucket, cells)?.dead.into_iter().map(|cell| cell.name));
        // The stored records say nothing about a key that this draft has changed.
        spent.retain(|name| {
            !self.latest.contains_key(name) && !self.latest.contains_key(record_name::split(name).0)
        });
        spent.sort_unstable();
        for (name, record) in page.records.iter().filter(|(name, _)| spent.binary_search(name).is_ok()) {
            let was = Counts::of(&decode(Some(record))?);
            self.partition.counter += 1;
            self.push(
                name,
                None,
                &Difference { before: record.len(), is_kept: false, was, is: Counts::default() },
            );
        }
        Ok(page.next)
    }

    /// Whether a key may have cells. If many were removed lately, only a later sweep can tell in a short time.
    fn may_have_cells(&self, header: &Bytes) -> Result<bool, Error> {
        let mut has_cells = false;
        let visit = &mut |_, name: &[u8], _: Option<&[u8]>| {
            has_cells = matches!(record_name::split(name), (of, Some(_)) if of == header);
            !has_cells
        };
        let rest = self
            .bucket
            .engine
            .scan_briefly(self.bucket.id, Position::of(header).of_cells(), visit)
            .map_err(stored)?;
        Ok(has_cells || rest.is_some())
    }
}
