//! The headers and pages that the commands of one proposal use. Each is read once, and a page becomes a record only when the proposal ends.
//!
//! Invariant: an open page is newer than any record with its name in the write set. For a header, the write set comes first.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_model::{Error, Position, Timestamp, limits};
use slipring_service::Cell;
use slipring_service::keyspace::{ShardRecord, page_name, page_position, splice};

use super::super::Bucket;
use super::super::live::{Counts, Difference};
use super::super::write_set::WriteSet;
use crate::failure::damaged;

/// Records that were only read stay open up to so many bytes.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory of an open record besides its name and value.
const OPEN_BYTES: usize = 256;
/// The tables begin with room for so many keys and pages.
const USUAL_COUNT: usize = 56;

pub(super) struct OpenKeys {
    numbers: HashMap<Bytes, KeyNumber, RandomState>,
    keys: Vec<OpenKey>,
    /// The index of each page in `pages`.
    indices: HashMap<(KeyNumber, u64), usize, RandomState>,
    pages: Vec<OpenPage>,
    /// The bytes of the stored versions that it keeps.
    kept_bytes: usize,
    /// The bytes that the changed pages would take in the entry as whole records.
    pub(super) changed_bytes: usize,
    /// The changes in the write set that get another form in the entry.
    pub(super) rewrites: Vec<Rewrite>,
}

/// Identifies a key within its proposal.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct KeyNumber(pub(super) usize);

pub(super) struct OpenKey {
    pub(super) name: Bytes,
    pub(super) position: Position,
    pub(super) header: StoredHeader,
    has_pages: bool,
}

/// The record of a header before the proposal.
pub(super) enum StoredHeader {
    /// It was not read, or is too large to keep.
    Unknown,
    Absent,
    Record(Bytes),
}

pub(super) struct OpenPage {
    pub(super) key: KeyNumber,
    pub(super) number: u64,
    pub(super) name: Bytes,
    pub(super) position: Position,
    /// The counts of its record before its first change.
    pub(super) was: Counts,
    /// The revision and the value of the stored record, if a splice may refer to them.
    pub(super) base: Option<(u64, Bytes)>,
    /// The current value.
    pub(super) value: Option<Bytes>,
    /// The length of the current record; 0 without one.
    pub(super) record_bytes: usize,
    /// The revision of its last change in this proposal.
    pub(super) changed_at: Option<u64>,
}

/// A change in the write set that the entry does not simply copy.
pub(super) struct Rewrite {
    pub(super) offset: usize,
    pub(super) subject: Subject,
}

pub(super) enum Subject {
    /// The header of a collection that a later change replaces.
    Replaced,
    /// The header of a collection that may become a splice. `earlier` is the offset of its preceding change.
    Header { key: KeyNumber, earlier: Option<usize> },
    /// A blank that keeps the place of a page.
    Page { index: usize, revision: u64 },
}

impl Default for OpenKeys {
    fn default() -> Self {
        Self {
            numbers: HashMap::with_capacity_and_hasher(USUAL_COUNT, RandomState::default()),
            keys: Vec::with_capacity(USUAL_COUNT),
            indices: HashMap::default(),
            pages: Vec::new(),
            kept_bytes: 0,
            changed_bytes: 0,
            rewrites: Vec::new(),
        }
    }
}

impl OpenKeys {
    /// Opens the key with this header, without a read.
    pub(super) fn open(&mut self, name: &Bytes) -> KeyNumber {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = KeyNumber(self.keys.len());
        let position = Position::of(name);
        self.keys.push(OpenKey {
            name: name.clone(),
            position,
            header: StoredHeader::Unknown,
            has_pages: false,
        });
        self.numbers.insert(name.clone(), number);
        number
    }

    pub(super) fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn key(&self, number: KeyNumber) -> &OpenKey {
        self.keys.get(number.0).expect("keys stay open")
    }

    fn key_mut(&mut self, number: KeyNumber) -> &mut OpenKey {
        self.keys.get_mut(number.0).expect("keys stay open")
    }

    pub(super) fn page(&self, index: usize) -> &OpenPage {
        self.pages.get(index).expect("pages keep their index")
    }

    /// The record of a header before the proposal.
    pub(super) fn stored_header(
        &mut self,
        bucket: &Bucket,
        number: KeyNumber,
    ) -> Result<Option<Bytes>, Error> {
        let key = self.key(number);
        let record = match &key.header {
            StoredHeader::Unknown => read_shared(bucket, key.position, &key.name)?,
            StoredHeader::Absent => return Ok(None),
            StoredHeader::Record(record) => return Ok(Some(record.clone())),
        };
        if self.try_keep(record.as_ref().map_or(0, Bytes::len), READ_BYTES_MAX) {
            self.key_mut(number).header = record.clone().map_or(StoredHeader::Absent, StoredHeader::Record);
        }
        Ok(record)
    }

    /// The current value of a page. Adds the bytes that it reads from the engine to `bytes_read`.
    pub(super) fn read_page(
        &mut self,
        bucket: &Bucket,
        writes: &WriteSet,
        key: KeyNumber,
        number: u64,
        bytes_read: &mut usize,
    ) -> Result<Option<Bytes>, Error> {
        if let Some(index) = self.indices.get(&(key, number)) {
            return Ok(self.page(*index).value.clone());
        }
        let page = self.load_page(bucket, writes, key, number)?;
        let value = page.value.clone();
        let bytes = page.name.len() + page.record_bytes;
        *bytes_read += bytes;
        if self.kept_bytes + bytes <= READ_BYTES_MAX {
            self.kept_bytes += OPEN_BYTES + bytes;
            self.insert(page);
        }
        Ok(value)
    }

    /// Opens a page for a change, and returns its index. Either [`Self::change_page`] or [`Self::close_unchanged`] must follow.
    pub(super) fn open_page(
        &mut self,
        bucket: &Bucket,
        writes: &WriteSet,
        key: KeyNumber,
        number: u64,
    ) -> Result<usize, Error> {
        if let Some(index) = self.indices.get(&(key, number)) {
            return Ok(*index);
        }
        let mut page = self.load_page(bucket, writes, key, number)?;
        // A command may free far more pages than fit into memory.
        page.value = None;
        if !self.try_keep(page.record_bytes, limits::GATHERED_BYTES_MAX) {
            page.base = None;
        }
        Ok(self.insert(page))
    }

    pub(super) fn page_count(&self) -> usize {
        self.pages.len()
    }

    /// Forgets all but the first pages. The others must have no change.
    pub(super) fn close_unchanged(&mut self, count: usize) {
        self.indices.retain(|_, index| *index < count);
        self.pages.truncate(count);
    }

    /// Gives a page its next value. Returns the bytes that the records of the shard gain.
    pub(super) fn change_page(&mut self, index: usize, revision: u64, value: Option<Bytes>) -> i64 {
        let page = self.pages.get_mut(index).expect("pages keep their index");
        let before = page.stored_bytes();
        if page.changed_at.replace(revision).is_some() {
            self.changed_bytes -= page.name.len() + page.record_bytes;
        }
        page.record_bytes = value.as_ref().map_or(0, |value| ShardRecord::page_bytes(revision, value.len()));
        page.value = value;
        self.changed_bytes += page.name.len() + page.record_bytes;
        page.stored_bytes() as i64 - before as i64
    }

    /// Moves the changed pages of a key into the write set, where a service may meet them as cells. Returns their number.
    pub(super) fn close_pages_of(&mut self, name: &Bytes, writes: &mut WriteSet, stamp: Timestamp) -> u64 {
        let Some(key) = self.numbers.get(name).copied().filter(|key| self.key(*key).has_pages) else {
            return 0;
        };
        self.key_mut(key).has_pages = false;
        let mut count = 0;
        for page in self.pages.iter_mut().filter(|page| page.key == key) {
            self.indices.remove(&(key, page.number));
            if page.changed_at.is_some() {
                let record = page.record(stamp).map(|record| record.to_vec());
                // The growth is already counted.
                let difference = Difference { was: page.was, ..page.difference(record.is_some()) };
                writes.add_record(page.position, &page.name, &difference, record.as_deref());
                self.changed_bytes -= page.name.len() + page.record_bytes;
                page.changed_at = None;
                count += 1;
            }
        }
        count
    }

    fn try_keep(&mut self, bytes: usize, total_max: usize) -> bool {
        let fits = bytes <= splice::VALUE_BYTES_MAX && self.kept_bytes < total_max;
        if fits {
            self.kept_bytes += OPEN_BYTES + bytes;
        }
        fits
    }

    fn insert(&mut self, page: OpenPage) -> usize {
        if self.pages.is_empty() {
            self.pages.reserve(USUAL_COUNT);
            self.indices.reserve(USUAL_COUNT);
            self.rewrites.reserve(USUAL_COUNT);
        }
        let index = self.pages.len();
        self.key_mut(page.key).has_pages = true;
        self.indices.insert((page.key, page.number), index);
        self.pages.push(page);
        index
    }

    fn load_page(
        &self,
        bucket: &Bucket,
        writes: &WriteSet,
        key: KeyNumber,
        number: u64,
    ) -> Result<OpenPage, Error> {
        let header = self.key(key);
        let name = page_name(&header.name, number);
        let position = page_position(header.position, number);
        let logged = writes.logged(position, &name);
        let record = match &logged {
            Some(logged) => logged.record.map(Bytes::copy_from_slice),
            None => read_shared(bucket, position, &name)?,
        };
        let was = Counts::default();
        let mut page = OpenPage {
            key,
            number,
            name,
            position,
            was,
            base: None,
            value: None,
            record_bytes: 0,
            changed_at: None,
        };
        let Some(record) = record else { return Ok(page) };
        page.record_bytes = record.len();
        if let Some(stored) = ShardRecord::decode(&record) {
            let value = record.slice_ref(stored.value);
            page.was = Counts::of_value(stored.expires_at);
            // Followers look for the base of a page only among their stored records.
            let is_base = logged.is_none() && value.len() <= splice::VALUE_BYTES_MAX;
            page.base = is_base.then(|| (stored.revision, value.clone()));
            page.value = Some(value);
        } else {
            // A service has left a dead cell under this name, or the record is damaged.
            let cell = bucket.noting(position, &page.name, Cell::decode(&record).map_err(damaged))?;
            page.was = Counts::without_digest(&cell);
            page.value = cell.value(0).map(|value| Bytes::copy_from_slice(&value.bytes));
        }
        Ok(page)
    }
}

impl OpenPage {
    /// The record that its last change leaves.
    pub(super) fn record(&self, stamp: Timestamp) -> Option<ShardRecord<'_>> {
        Some(ShardRecord {
            revision: self.changed_at?,
            stamp,
            value: self.value.as_ref()?,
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

pub(super) fn read_shared(bucket: &Bucket, position: Position, name: &[u8]) -> Result<Option<Bytes>, Error> {
    let mut copy = None;
    bucket.read(position, name, &mut |record| copy = record.map(Bytes::copy_from_slice))?;
    Ok(copy)
}
