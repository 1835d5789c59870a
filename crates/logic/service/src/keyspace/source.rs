//! What a keyspace reads: the stored records, and the headers of their keys.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slipring_model::{Error, Position, Together};

use super::table::{Label, Page};
use super::{NamedMembers, Table, damaged, page_name};
use crate::{Cell, Kind};

/// The stored records.
pub trait Source {
    /// The record with a name. An error ends the request.
    fn read(&self, name: &Bytes) -> Result<Option<Bytes>, Error>;

    /// The header with a name, if its key has a value.
    fn header(&self, name: &Bytes, now_ms: u64) -> Result<Option<Header>, Error> {
        let Some(record) = self.read(name)? else { return Ok(None) };
        let cell = Cell::decode(&record).map_err(|_| damaged())?;
        Ok(cell.value(now_ms).map(|value| Header {
            kind: cell.kind(),
            value: match value.bytes {
                std::borrow::Cow::Borrowed(bytes) => record.slice_ref(bytes),
                std::borrow::Cow::Owned(bytes) => bytes.into(),
            },
            expires_at: value.expires_at,
            written_at_ms: cell.last_stamp().unix_ms(),
        }))
    }

    /// As [`Source::header`], with the facts that a shard needs to replace the record.
    fn header_with_record(
        &self,
        name: &Bytes,
        now_ms: u64,
    ) -> Result<(Option<Header>, Option<HeaderRecord>), Error> {
        Ok((self.header(name, now_ms)?, None))
    }

    /// Notes that a command uses the existing key at a position.
    fn note_use(&self, _position: Position) {}

    /// What the source knows of the uses of a key. `None` if it tracks none.
    fn usage(&self, _name: &Bytes, _written_at_ms: u64) -> Option<KeyUsage> {
        None
    }

    /// Notes a time at which a field of the hash with this header may expire. The transaction may still fail.
    fn note_field_expiry(&self, _name: &Bytes, _at_ms: u64) {}

    /// Announces keys that are about to be read, so that the CPU loads their records side by side.
    fn prefetch(&self, _positions: &[Position]) {}

    /// A page of the key with this header. A transaction may ask for it many times.
    fn page(&self, header: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        Ok(self.header(&page_name(header, number), 0)?.map(|page| page.value))
    }

    /// As [`Source::page`], for a table. The page is [unlogged](Page::unlogged) if its record contains more than a page can keep.
    fn load_page(&self, header: &Bytes, number: u64) -> Result<Page, Error> {
        Ok(Page::logged(self.page(header, number)?, Label::default()))
    }

    /// A table that outlives the transaction. The source must keep its edits or roll them back afterwards.
    fn table(&self) -> Option<&Mutex<Table>> {
        None
    }

    /// Locks that table while another thread has it.
    fn wait_for<'t>(&self, table: &'t Mutex<Table>) -> MutexGuard<'t, Table> {
        table.lock()
    }

    /// The members that the transaction names, of a collection whose header has no value.
    fn named_members(&self, _header: &Bytes) -> NamedMembers {
        NamedMembers::default()
    }

    /// Whether a service may keep cells under the string with this header.
    fn has_service_cells(&self, _name: &Bytes) -> Result<bool, Error> {
        Ok(false)
    }

    /// Whether the string with this header may move into pages.
    fn may_page_string(&self, _name: &Bytes) -> Result<bool, Error> {
        Ok(false)
    }

    /// Whether someone frees the pages below a [detached node](super::DETACHED_NODE).
    fn frees_detached(&self) -> bool {
        false
    }

    /// Whether everyone who may read the changes knows packed collections, and strings in objects. Otherwise they keep the forms of 0.1.4.
    fn packs_collections(&self) -> bool {
        false
    }

    /// Whether the pages of a new collection get an [object](super::Home).
    fn has_objects(&self) -> bool {
        false
    }

    /// Whether a header has an expired value that a write would replace before its removal has reported it.
    fn has_just_expired(&self, _name: &Bytes) -> bool {
        false
    }

    /// Whether other replicas change the keys at the same time, so that the changes must be those of members.
    fn merges(&self) -> bool {
        false
    }

    /// Whether an audit log needs the [edits](super::Edit) of collections.
    fn records_edits(&self) -> bool {
        false
    }

    /// The revision of the shard before the request. 0 in a quorum bucket.
    fn revision(&self) -> u64 {
        0
    }

    /// The rules for the slots of its keys.
    fn together(&self) -> &Together {
        Together::NONE
    }

    /// Keys that may have a value, from a position on, and the position of the rest.
    fn keys(&self, from: Position) -> Result<(Vec<Bytes>, Option<Position>), Error>;

    /// The number of keys before the transaction, if that is known without a scan.
    fn key_count(&self) -> Result<Option<u64>, Error> {
        Ok(None)
    }

    /// Fails if the request has run for too long.
    fn check_time(&self) -> Result<(), Error>;

    /// Lets the request use `bytes` of the node's memory in all, or fails.
    fn reserve(&self, _bytes: usize) -> Result<(), Error> {
        Ok(())
    }

    /// The bytes that the request could reserve in addition.
    fn available_bytes(&self) -> usize {
        usize::MAX
    }
}

/// The uses of a key. As in Redis, the eviction policy decides which figure is tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUsage {
    /// The milliseconds since its last use.
    IdleMs(u64),
    /// The logarithmic counter of the LFU policies.
    Frequency(u8),
}

/// The header of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The kind.
    pub kind: Kind,
    /// A string, or the root of a collection.
    pub value: Bytes,
    /// The Unix time in milliseconds at which the key expires.
    pub expires_at: Option<u64>,
    /// The time of the last write.
    pub written_at_ms: u64,
}

/// What the next change of a header must know about its record in a shard. It spares that change a second read.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeaderRecord {
    /// The position of its key.
    pub position: Position,
    /// The length of the record; 0 without one.
    pub bytes: usize,
    /// As in [`ShardRecord`](super::ShardRecord).
    pub revision: u64,
    /// The same.
    pub kind: Kind,
    /// The same.
    pub cleared: Option<u64>,
    /// The same.
    pub expires_at: Option<u64>,
}

/// The expiry of the key in the header of a hash in a strong bucket. The header itself may expire earlier, with the last field.
///
/// The header ends with a flag of one byte, and then this time or 0 in LEB128. So it can be read from the end.
#[must_use]
pub fn expiry_of_hash(header: &[u8]) -> Option<u64> {
    let (highest, rest) = header.split_last()?;
    let lower = rest.iter().rev().take_while(|byte| **byte >= 0x80);
    let at = lower.fold(u64::from(*highest), |at, byte| at << 7 | u64::from(byte & 0x7f));
    (at > 0).then_some(at)
}
