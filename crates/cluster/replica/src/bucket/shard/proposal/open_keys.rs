//! The keys with pages or long headers that the commands of one proposal use. Their changes may become splices.
//!
//! Invariant: the write set has a newer header than the one that is kept here, if it has one at all.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_model::{Error, Position};
use slipring_service::keyspace::{PageCache, PageId, splice};

use super::super::base::Base;
use super::pages::ChangedPages;
use crate::bucket::write_set::WriteSet;

/// Headers stay open up to so many bytes.
const KEPT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory of an open header besides its name and value.
const OPEN_BYTES: usize = 256;
/// The tables begin with room for so many keys.
const USUAL_COUNT: usize = 14;

pub(super) struct OpenKeys {
    numbers: HashMap<Bytes, KeyNumber, RandomState>,
    keys: Vec<OpenKey>,
    /// The bytes of the stored headers that it keeps.
    kept_bytes: usize,
    pub(super) pages: ChangedPages,
    /// The changes in the write set that get another form in the entry.
    pub(super) rewrites: Vec<Rewrite>,
}

/// Identifies a key within its proposal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyNumber(pub(super) usize);

pub(super) struct OpenKey {
    pub(super) name: Bytes,
    pub(super) position: Position,
    /// The record of its header before the proposal, if a splice may refer to it.
    pub(super) header: Option<Bytes>,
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
            kept_bytes: 0,
            pages: ChangedPages::default(),
            rewrites: Vec::new(),
        }
    }
}

impl OpenKeys {
    /// Opens the key with this header, without a read.
    pub(super) fn open(&mut self, position: Position, name: &Bytes) -> KeyNumber {
        self.find(name).unwrap_or_else(|| {
            let number = KeyNumber(self.keys.len());
            self.keys.push(OpenKey { name: name.clone(), position, header: None });
            self.numbers.insert(name.clone(), number);
            number
        })
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<KeyNumber> {
        self.numbers.get(name).copied()
    }

    pub(super) fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn key(&self, number: KeyNumber) -> &OpenKey {
        self.keys.get(number.0).expect("keys stay open")
    }

    /// As [`ChangedPages::open`].
    pub(super) fn open_page(
        &mut self,
        cache: &mut PageCache,
        records: (Base<'_>, &WriteSet),
        key: KeyNumber,
        id: PageId,
    ) -> Result<usize, Error> {
        self.pages.open(cache, records, (key, self.keys.get(key.0).expect("keys stay open")), id)
    }

    /// Keeps the record of a header before the proposal, if there is room.
    pub(super) fn keep_header(&mut self, position: Position, name: &Bytes, record: &Bytes) {
        if record.len() > splice::VALUE_BYTES_MAX || self.kept_bytes >= KEPT_BYTES_MAX {
            return;
        }
        let number = self.open(position, name);
        let key = self.keys.get_mut(number.0).expect("keys stay open");
        if key.header.is_none() {
            self.kept_bytes += OPEN_BYTES + record.len();
            key.header = Some(record.clone());
        }
    }
}
