//! Records of the store in a sealed directory.
//!
//! A key keeps its bucket and its position, and its name is sealed. The same name always has the same sealed form, so the store
//! finds it. Sealed names have another order than names. So records of one position are sorted when they are stored, and
//! again when they are read; few records share a position.

use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;
use std::vec::IntoIter;

use fjall::Slice;
use lsm_tree::InternalValue;

use super::record::PLACE_BYTES;
use crate::seal::Seal;

/// Records of the store in order.
pub(super) type Stored = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>>>;

/// Reads the records from one key up to another one.
pub(super) type ReadRange = Arc<dyn Fn(Range<&[u8]>) -> Stored + Send + Sync>;

/// The most bytes of records at one position that a scan keeps while it sorts them. It reads further ones again.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

/// Stands for a record that does not open. It has no valid checksum, so it counts as damaged.
const DAMAGED: &[u8] = &[0];

impl Seal {
    /// The sealed form of a key. A key without a position stays as it is.
    pub(super) fn key(&self, key: &[u8]) -> Vec<u8> {
        let Some((place, name)) = key.split_first_chunk::<PLACE_BYTES>() else { return key.to_vec() };
        let mut sealed = place.to_vec();
        self.names.seal(*place, &[], name, &mut sealed);
        sealed
    }

    fn open_key(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (place, name) = sealed.split_first_chunk::<PLACE_BYTES>()?;
        Some([&place[..], &self.names.open(*place, &[], name)?].concat())
    }

    /// The sealed form of a record; `key` is sealed. A removed record stays empty.
    fn record(&self, key: &[u8], record: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        if let Some(place) = key.first_chunk().filter(|_| !record.is_empty()) {
            self.records.seal(*place, key, record, &mut sealed);
        }
        sealed
    }

    /// Opens a record; `key` is sealed.
    pub(super) fn open_record(&self, key: &[u8], sealed: &[u8]) -> Slice {
        if sealed.is_empty() {
            return sealed.into();
        }
        let record = key.first_chunk().and_then(|place| self.records.open(*place, key, sealed));
        record.map_or_else(|| DAMAGED.into(), Slice::from)
    }
}

/// Writes one record to the store; an empty one is a removal.
type Write<'w> = &'w mut dyn FnMut(&[u8], &[u8]) -> Result<(), fjall::Error>;

/// Records on their way to the store.
pub(super) struct Intake<'s> {
    seal: Option<&'s Seal>,
    /// The sealed records of the last position.
    position: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<'s> Intake<'s> {
    pub(super) fn new(seal: Option<&'s Seal>) -> Self {
        Self { seal, position: Vec::new() }
    }

    /// Adds a record, which must come after all earlier ones.
    pub(super) fn add(&mut self, key: &[u8], record: &[u8], write: Write<'_>) -> Result<(), fjall::Error> {
        let Some(seal) = self.seal else { return write(key, record) };
        if self.position.last().is_some_and(|(last, _)| last.get(..PLACE_BYTES) != key.get(..PLACE_BYTES)) {
            self.finish(write)?;
        }
        let key = seal.key(key);
        let record = seal.record(&key, record);
        self.position.push((key, record));
        Ok(())
    }

    /// Writes the records of the last position.
    pub(super) fn finish(&mut self, write: Write<'_>) -> Result<(), fjall::Error> {
        self.position.sort_unstable();
        self.position.drain(..).try_for_each(|(key, record)| write(&key, &record))
    }
}

/// Opens the records of a range, and sorts them.
pub(super) struct Opened {
    stored: Peekable<Stored>,
    read: ReadRange,
    seal: Arc<Seal>,
    /// Earlier keys are left out.
    start: Vec<u8>,
    /// The open records of the last position. Those with a sealed key have to be read again.
    position: IntoIter<(InternalValue, Option<Slice>)>,
}

impl Opened {
    /// `keys` must begin with the first key at the position of the key `start`.
    pub(super) fn new(read: &ReadRange, keys: Range<&[u8]>, seal: Arc<Seal>, start: &[u8]) -> Self {
        let (stored, read, position) = (read(keys).peekable(), Arc::clone(read), Vec::new().into_iter());
        Self { stored, read, seal, start: start.to_owned(), position }
    }

    /// Reads and opens one record again.
    fn read_again(&self, sealed: &[u8]) -> lsm_tree::Result<Slice> {
        // The next possible key has one more zero byte.
        let found = (self.read)(sealed..&[sealed, &[0]].concat()).next().transpose()?;
        Ok(found.map_or_else(|| DAMAGED.into(), |found| self.seal.open_record(sealed, &found.value)))
    }

    /// Reads all records of the next position.
    fn read_position(&mut self) -> lsm_tree::Result<Vec<(InternalValue, Option<Slice>)>> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        // Every key begins with the empty one.
        let mut place = Vec::new();
        let is_here = |record: &lsm_tree::Result<InternalValue>, place: &[u8]| {
            record.as_ref().map_or(true, |record| record.key.user_key.starts_with(place))
        };
        while let Some(record) = self.stored.next_if(|record| is_here(record, &place)) {
            let mut record = record?;
            let sealed = record.key.user_key;
            place = sealed.get(..PLACE_BYTES).unwrap_or_default().to_vec();
            bytes += record.value.len();
            let is_kept = bytes <= KEPT_BYTES_MAX;
            record.value =
                if is_kept { self.seal.open_record(&sealed, &record.value) } else { Slice::empty() };
            // A scan reports an empty key as damage.
            record.key.user_key = self.seal.open_key(&sealed).unwrap_or_default().into();
            found.push((record, (!is_kept).then_some(sealed)));
        }
        found.sort_unstable_by(|(one, _), (other, _)| one.key.user_key.cmp(&other.key.user_key));
        found.retain(|(record, _)| record.key.user_key.is_empty() || *record.key.user_key >= *self.start);
        Ok(found)
    }
}

impl Iterator for Opened {
    type Item = lsm_tree::Result<InternalValue>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((mut record, unread)) = self.position.next() {
                let value = unread.map(|sealed| self.read_again(&sealed)).transpose();
                return Some(value.map(|value| {
                    record.value = value.unwrap_or(record.value);
                    record
                }));
            }
            self.stored.peek()?;
            match self.read_position() {
                Ok(found) => self.position = found.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
