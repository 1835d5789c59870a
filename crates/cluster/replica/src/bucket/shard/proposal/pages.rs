//! The pages that a proposal changes. Their bytes stay in the page cache, and become records only when the proposal ends.
//!
//! Invariant: a changed page is newer than any record with its name in the write set. Any other cached page equals its record.

use bytes::Bytes;
use slipring_model::{Error, Position, Timestamp, record_name};
use slipring_service::Cell;
use slipring_service::keyspace::{
    PageCache, PageId, PageRecord, ShardRecord, page_name, page_number, page_position, splice,
};

use super::super::base::Base;
use super::Proposal;
use super::open_keys::{KeyNumber, OpenKey};
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::write_set::{Mark, WriteSet};
use crate::failure::damaged;

#[derive(Default)]
pub(super) struct ChangedPages {
    pages: Vec<ChangedPage>,
    /// The bytes that they would take in the entry as whole records.
    pub(super) changed_bytes: usize,
}

pub(super) struct ChangedPage {
    pub(super) id: PageId,
    pub(super) key: KeyNumber,
    pub(super) name: Bytes,
    pub(super) position: Position,
    /// The counts of its record before its first change.
    pub(super) was: Counts,
    /// The length of the current record; 0 without one.
    pub(super) record_bytes: usize,
    /// The revision of its last change. `None` before the first one, and once it is closed.
    pub(super) changed_at: Option<u64>,
    /// Whether it has moved from the cache into the write set.
    is_closed: bool,
}

impl ChangedPages {
    pub(super) fn get(&self, index: usize) -> &ChangedPage {
        self.pages.get(index).expect("pages keep their index")
    }

    pub(super) fn len(&self) -> usize {
        self.pages.len()
    }

    /// Returns the index of a page that a transaction has edited. Either [`Self::change`] or [`Self::truncate`] must follow.
    pub(super) fn open(
        &mut self,
        cache: &mut PageCache,
        (base, writes): (Base<'_>, &WriteSet),
        (key, header): (KeyNumber, &OpenKey),
        id: PageId,
    ) -> Result<usize, Error> {
        let page = cache.page_mut(id);
        if let Some(index) = page.change {
            return Ok(index);
        }
        let number = page.number();
        let name = page_name(&header.name, number);
        let position = page_position(header.position, number);
        let record = match page.record {
            Some(record) => record,
            // It was replaced without a read, so no splice of it was recorded.
            None => *page.record.insert(PageRecord { base: None, ..load(base, writes, position, &name)?.1 }),
        };
        page.change = Some(self.pages.len());
        let was = Counts { is_live: record.is_live, end: record.expires_at, ..Counts::default() };
        self.pages.push(ChangedPage {
            id,
            key,
            name,
            position,
            was,
            record_bytes: record.bytes,
            changed_at: None,
            is_closed: false,
        });
        Ok(self.pages.len() - 1)
    }

    /// Forgets all but the first pages. The others must have no change.
    pub(super) fn truncate(&mut self, cache: &mut PageCache, count: usize) {
        for page in self.pages.drain(count..) {
            cache.page_mut(page.id).change = None;
        }
    }

    /// Notes the next record of a page. Returns the bytes that the records of the shard gain.
    pub(super) fn change(&mut self, index: usize, revision: u64, record_bytes: usize) -> i64 {
        let page = self.pages.get_mut(index).expect("pages keep their index");
        let before = page.stored_bytes();
        if page.changed_at.replace(revision).is_some() {
            self.changed_bytes -= page.name.len() + page.record_bytes;
        }
        page.record_bytes = record_bytes;
        self.changed_bytes += page.name.len() + record_bytes;
        page.stored_bytes() as i64 - before as i64
    }

    /// Tells the cache that the entry contains the pages.
    pub(super) fn note_logged(&self, cache: &mut PageCache) {
        for page in &self.pages {
            if page.is_closed {
                continue;
            }
            let Some(revision) = page.changed_at else {
                cache.forget(page.id);
                continue;
            };
            let record = PageRecord { bytes: page.record_bytes, is_live: true, ..PageRecord::default() };
            cache.page_mut(page.id).record = Some(record);
            cache.note_logged(page.id, revision);
        }
    }
}

impl ChangedPage {
    /// The record that its last change leaves.
    pub(super) fn record<'c>(&self, cache: &'c PageCache, stamp: Timestamp) -> Option<ShardRecord<'c>> {
        Some(ShardRecord {
            revision: self.changed_at?,
            stamp,
            value: cache.page(self.id).value()?,
            ..ShardRecord::default()
        })
    }

    /// The difference between its current record and the next one.
    pub(super) fn difference(&self, is_kept: bool) -> Difference {
        let counts = |is_live| Counts { is_live, ..Counts::default() };
        Difference {
            before: self.record_bytes,
            is_kept,
            was: counts(self.record_bytes > 0),
            is: counts(is_kept),
        }
    }

    fn stored_bytes(&self) -> usize {
        if self.record_bytes == 0 { 0 } else { self.name.len() + self.record_bytes }
    }
}

impl Proposal<'_> {
    /// Reads a page that the cache lacks.
    pub(super) fn load_page(
        &mut self,
        header: &Bytes,
        number: u64,
    ) -> Result<(Option<Bytes>, PageRecord), Error> {
        let name = page_name(header, number);
        let (value, record) = load(self.base, self.writes, Position::of(&name), &name)?;
        self.bytes_read += name.len() + record.bytes;
        Ok((value, record))
    }

    /// The current value of a page, outside of a keyspace.
    pub(super) fn read_page(&mut self, header: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        self.pages.roll_back();
        match self.pages.find(header, number).map(|id| self.pages.page_mut(id)) {
            Some(page) if page.change.is_some() => Ok(page.share()),
            _ => Ok(self.load_page(header, number)?.0),
        }
    }

    /// Moves the changed pages of a key into the write set, where a service may meet them as cells.
    pub(super) fn close_pages_of(&mut self, header: &Bytes) {
        let stamp = self.stamp();
        let Some(open) = &mut self.open else { return };
        let Some(key) = open.find(header) else { return };
        self.pages.roll_back();
        let ChangedPages { pages, changed_bytes } = &mut open.pages;
        for page in pages.iter_mut().filter(|page| page.key == key && page.changed_at.is_some()) {
            let record = page.record(self.pages, stamp).map(|record| record.to_vec());
            // The growth is already counted.
            let difference = Difference { was: page.was, ..page.difference(record.is_some()) };
            self.writes.add_record(page.position, &page.name, &difference, record.as_deref());
            self.partition.counter += 1;
            *changed_bytes -= page.name.len() + page.record_bytes;
            page.changed_at = None;
            page.is_closed = true;
            self.pages.forget(page.id);
        }
    }

    /// Drops the cached pages whose records a service, a restore or a sweep has changed since a mark.
    #[inline]
    pub(super) fn forget_pages_since(&mut self, mark: Mark) {
        if self.pages.bytes() == 0 {
            return;
        }
        for (_, name, _) in self.writes.since(mark).filter(|(_, name, _)| record_name::is_cell(name)) {
            if let (header, Some(subkey)) = record_name::split(name)
                && let Some(id) = page_number(subkey).and_then(|number| self.pages.find(header, number))
                && self.pages.page(id).change.is_none()
            {
                self.pages.roll_back();
                self.pages.forget(id);
            }
        }
    }
}

/// The value of a page's record, and the facts about that record.
fn load(
    base: Base<'_>,
    writes: &WriteSet,
    position: Position,
    name: &[u8],
) -> Result<(Option<Bytes>, PageRecord), Error> {
    let logged = writes.logged(position, name);
    let record = match &logged {
        Some(logged) => logged.record.map(Bytes::copy_from_slice),
        None => base.record(position, name)?,
    };
    let Some(record) = record else { return Ok((None, PageRecord::default())) };
    let bytes = record.len();
    if let Some(ShardRecord { revision, value, expires_at, .. }) = ShardRecord::decode(&record) {
        // Followers look for the base of a page only among the records before its entry.
        let is_base = logged.is_none() && value.len() <= splice::VALUE_BYTES_MAX;
        let facts = PageRecord { base: is_base.then_some(revision), bytes, is_live: true, expires_at };
        return Ok((Some(record.slice_ref(value)), facts));
    }
    // A service has left a dead cell under this name, or the record is damaged.
    let cell = base.bucket.noting(position, name, Cell::decode(&record).map_err(damaged))?;
    let Counts { is_live, end, .. } = Counts::without_digest(&cell);
    let value = cell.value(0).map(|value| Bytes::copy_from_slice(&value.bytes));
    Ok((value, PageRecord { base: None, bytes, is_live, expires_at: end }))
}
