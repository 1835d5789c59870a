//! The changes of a proposal that get another form in its entry: pages, and long headers that may become splices.
//!
//! Invariant: if the write set contains a header, that version is newer than the version kept here.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_service::keyspace::splice;
use slipring_service::keyspace::table::RowId;

/// The bytes of kept headers from which no further header is kept.
const KEPT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory of an open header besides its name and value.
const OPEN_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct OpenKeys {
    numbers: HashMap<Bytes, KeyNumber, RandomState>,
    /// The record of each header before the proposal, if a splice may refer to it.
    headers: Vec<Option<Bytes>>,
    /// The memory of the stored headers in `headers`.
    kept_bytes: usize,
    /// The bytes that the changed pages would take in the entry as whole records.
    pub(super) page_bytes: usize,
    /// The changes in the write set that get another form in the entry.
    pub(super) rewrites: Vec<Rewrite>,
}

/// Identifies a key within its proposal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyNumber(pub(super) usize);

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
    Page { row: RowId, revision: u64 },
}

impl OpenKeys {
    /// Returns the number of the key with this header, and assigns one if the key is new. Reads no record.
    pub(super) fn open(&mut self, name: &Bytes) -> KeyNumber {
        self.numbers.get(name).copied().unwrap_or_else(|| {
            let number = KeyNumber(self.headers.len());
            self.headers.push(None);
            self.numbers.insert(name.clone(), number);
            number
        })
    }

    pub(super) fn key_count(&self) -> usize {
        self.headers.len()
    }

    pub(super) fn stored_header(&self, key: KeyNumber) -> Option<&[u8]> {
        self.headers.get(key.0)?.as_deref()
    }

    /// Keeps the record of a header before the proposal, if there is room.
    pub(super) fn keep_header(&mut self, name: &Bytes, record: &Bytes) {
        if record.len() > splice::VALUE_BYTES_MAX || self.kept_bytes >= KEPT_BYTES_MAX {
            return;
        }
        let number = self.open(name);
        if let Some(header @ None) = self.headers.get_mut(number.0) {
            self.kept_bytes += OPEN_BYTES + record.len();
            *header = Some(record.clone());
        }
    }
}
