//! Records of the store in a sealed directory.
//!
//! A key keeps its bucket and its position, and its name is sealed. The same name always has the same sealed form, so the store
//! finds it. Sealed names have another order than names. So records of one position are sorted when they are stored, and
//! again when they are read; few records share a position.

use lsm_tree::{Result, Slice};
use slipring_model::Position;

use super::record::{PLACE_BYTES, record_key};
use super::sstable::{DAMAGED, Entry, Value};
use super::version::{Merge, Version, lookup};
use crate::seal::Seal;

/// The most bytes of records at one position that a scan keeps while it sorts them. It reads further ones again.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

impl Seal {
    /// The sealed form of a key. A key without a position stays as it is.
    fn key(&self, key: &[u8]) -> Vec<u8> {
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
}

/// Reads the newest record of a key from the tables.
pub(super) fn read_value(version: &Version, seal: Option<&Seal>, key: &[u8]) -> Result<Option<Value>> {
    let sealed = seal.map(|seal| seal.key(key));
    let entry = lookup(&version.runs, sealed.as_deref().unwrap_or(key))?;
    entry.filter(|entry| !entry.is_tombstone()).map(|entry| open_value(seal, entry)).transpose()
}

fn open_value(seal: Option<&Seal>, entry: Entry<'_>) -> Result<Value> {
    let Some(seal) = seal else { return entry.into_value() };
    let key = entry.key().clone();
    let sealed = entry.into_value()?;
    let record = key.first_chunk().and_then(|place| seal.records.open(*place, &key, &sealed));
    Ok(Value::Owned(record.unwrap_or_else(|| DAMAGED.to_vec())))
}

/// Writes one record to the store; an empty one is a removal.
type Write<'w> = &'w mut dyn FnMut(&[u8], &[u8]) -> Result<()>;

/// Seals the records of a flush, if the directory is sealed.
pub(super) struct Sealer<'s> {
    seal: Option<&'s Seal>,
    /// The sealed records of the last position.
    position: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<'s> Sealer<'s> {
    pub(super) fn new(seal: Option<&'s Seal>) -> Self {
        Self { seal, position: Vec::new() }
    }

    /// Adds a record, which must come after all earlier ones.
    pub(super) fn add(&mut self, key: &[u8], record: &[u8], write: Write<'_>) -> Result<()> {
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
    pub(super) fn finish(&mut self, write: Write<'_>) -> Result<()> {
        self.position.sort_unstable();
        self.position.drain(..).try_for_each(|(key, record)| write(&key, &record))
    }
}

/// The records of a range of the tables, in the order of their open keys. It reads a value only on demand.
pub(super) struct TableScan<'v> {
    version: &'v Version,
    entries: Merge<'v>,
    seal: Option<&'v Seal>,
    /// The remaining records of a sealed position, the next one last.
    position: Vec<Found<'v>>,
    /// After this many tombstones, it ends with their position.
    pub(super) tombstones_left: usize,
    pub(super) last_position: Option<Position>,
}

/// A record that a scan has found.
pub(super) struct Found<'v> {
    /// Empty if it does not open.
    pub(super) key: Slice,
    /// `None` if the record has to be looked up again.
    pub(super) entry: Option<Entry<'v>>,
}

impl<'v> TableScan<'v> {
    pub(super) fn new(version: &'v Version, entries: Merge<'v>, seal: Option<&'v Seal>) -> Self {
        Self {
            version,
            entries,
            seal,
            position: Vec::new(),
            tombstones_left: usize::MAX,
            last_position: None,
        }
    }

    pub(super) fn pop(&mut self) -> Result<Option<Found<'v>>> {
        while self.position.is_empty()
            && let Some(entry) = self.entries.pop()?
        {
            if self.tombstones_left == 0
                && let Some(at) = record_key(entry.key())
                && at.position > *self.last_position.get_or_insert(at.position)
            {
                break;
            }
            match self.seal {
                _ if entry.is_tombstone() => self.tombstones_left = self.tombstones_left.saturating_sub(1),
                None => return Ok(Some(Found { key: entry.key().clone(), entry: Some(entry) })),
                Some(seal) => self.read_position(seal, entry)?,
            }
        }
        Ok(self.position.pop())
    }

    pub(super) fn value(&self, key: &[u8], entry: Option<Entry<'_>>) -> Result<Value> {
        match entry {
            Some(entry) => open_value(self.seal, entry),
            None => Ok(read_value(self.version, self.seal, key)?.unwrap_or(Value::Owned(DAMAGED.to_vec()))),
        }
    }

    /// Reads and sorts the records at the position of `first`.
    fn read_position(&mut self, seal: &Seal, first: Entry<'v>) -> Result<()> {
        let place = first.key().first_chunk::<PLACE_BYTES>().copied().unwrap_or_default();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(entry) = next.take() {
            if !entry.is_tombstone() {
                bytes += entry.stored.value.len();
                let key = seal.open_key(entry.key()).unwrap_or_default().into();
                self.position.push(Found { key, entry: (bytes <= KEPT_BYTES_MAX).then_some(entry) });
            }
            if self.entries.heads().flatten().any(|head| head.key().starts_with(&place)) {
                next = self.entries.pop()?;
            }
        }
        self.position.sort_unstable_by(|one, other| other.key.cmp(&one.key));
        Ok(())
    }
}
