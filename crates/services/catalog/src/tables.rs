//! The tables of the catalog, all in one ordered map. A key begins with the letter of its table, and a value with its version.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use slipring_model::{Error, ErrorKind};
use slipring_types::OrderedMap;

use crate::record::{
    Actor, Body, Event, Extent, Id, Info, Journal, Part, Pins, Snapshot, Stream, Totals, Upload,
};
use crate::request::Refusal;

const VERSION: u8 = 1;
/// A page ends with the item that reaches this size.
const PAGE_BYTES: usize = 1024 * 1024;

/// By the name of a blob. The id leads to its body, so that a list reads no bodies.
pub(crate) const NAMES: Table<(Id, Info)> = Table(b'n', PhantomData);
/// By that id.
pub(crate) const BODIES: Table<Body> = Table(b'b', PhantomData);
/// By the id of an open stream.
pub(crate) const STREAMS: Table<Stream> = Table(b's', PhantomData);
/// By stream and index.
pub(crate) const EXTENTS: Table<Extent> = Table(b'e', PhantomData);
/// By the id of an upload.
pub(crate) const UPLOADS: Table<Upload> = Table(b'u', PhantomData);
/// By upload and number.
pub(crate) const PARTS: Table<Part> = Table(b'p', PhantomData);
/// By time and id: an upload with parts to remove, and streams without an owner.
pub(crate) const TRASH: Table<(Option<Id>, Vec<Id>)> = Table(b't', PhantomData);
/// With an empty key: the Unix millisecond until which the bucket takes no blob.
pub(crate) const CLOSED: Table<u64> = Table(b'c', PhantomData);
/// By the name of a bucket setting.
pub(crate) const SETTINGS: Table<bytes::Bytes> = Table(b'g', PhantomData);
/// By an id that a node draws at its start.
pub(crate) const PINS: Table<Pins> = Table(b'r', PhantomData);
/// By the id of a snapshot.
pub(crate) const SNAPSHOTS: Table<Snapshot> = Table(b'v', PhantomData);
/// By snapshot and name: the entry of `NAMES` before its first change since the snapshot began.
pub(crate) const PRESERVED: Table<Option<(Id, Info)>> = Table(b'f', PhantomData);
/// By the id of a body: its references beyond the first.
pub(crate) const REFERENCES: Table<u32> = Table(b'k', PhantomData);
/// By revision.
pub(crate) const EVENTS: Table<Event> = Table(b'j', PhantomData);
/// With an empty key.
pub(crate) const JOURNAL: Table<Journal> = Table(b'J', PhantomData);
/// With an empty key.
pub(crate) const TOTALS: Table<Totals> = Table(b'z', PhantomData);

pub(crate) struct Table<V>(u8, PhantomData<V>);

/// The tables during one request. They are saved only if it succeeds.
pub(crate) struct Tables<'k> {
    pub(crate) map: OrderedMap<'k>,
    pub(crate) now_ms: u64,
    pub(crate) actor: Option<Actor>,
}

pub(crate) enum Stop {
    Refused(Refusal),
    Failed(Error),
}

pub(crate) type Done<T> = Result<T, Stop>;

impl Tables<'_> {
    pub(crate) fn get<V: DeserializeOwned>(&self, table: Table<V>, key: &[u8]) -> Done<Option<V>> {
        Ok(self.map.get(&table.key(key))?.as_deref().map(decode).transpose()?)
    }

    pub(crate) fn put<V: Serialize>(&mut self, table: Table<V>, key: &[u8], value: &V) -> Done<()> {
        let value = postcard::serialize_with_flavor(value, vec![VERSION]).expect("records are plain data");
        Ok(self.map.put(&table.key(key), &value).map(drop)?)
    }

    pub(crate) fn remove<V: DeserializeOwned>(&mut self, table: Table<V>, key: &[u8]) -> Done<Option<V>> {
        Ok(self.map.remove(&table.key(key))?.as_deref().map(decode).transpose()?)
    }

    /// The first entries with a prefix, from a key on.
    pub(crate) fn page<V: DeserializeOwned>(
        &self,
        table: Table<V>,
        (prefix, from): (&[u8], &[u8]),
        limit: u32,
    ) -> Done<Vec<(Vec<u8>, V)>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let (first, prefix) = (table.key(prefix.max(from)), table.key(prefix));
        self.map.each_from(self.map.rank(&first)?, &mut |key, value| {
            let is_taken = key.starts_with(&prefix) && entries.len() < limit as usize && bytes < PAGE_BYTES;
            if is_taken {
                bytes += key.len() + value.len();
                entries.push((key.split_at(1).1.to_vec(), decode(value)?));
            }
            Ok(is_taken)
        })?;
        Ok(entries)
    }

    pub(crate) fn count(&mut self, change: impl FnOnce(&mut Totals)) -> Done<()> {
        let mut totals = self.get(TOTALS, &[])?.unwrap_or_default();
        change(&mut totals);
        self.put(TOTALS, &[], &totals)
    }
}

impl<V> Table<V> {
    fn key(&self, key: &[u8]) -> Vec<u8> {
        [&[self.0], key].concat()
    }
}

fn decode<V: DeserializeOwned>(value: &[u8]) -> Result<V, Error> {
    value.strip_prefix(&[VERSION]).and_then(|body| postcard::from_bytes(body).ok()).ok_or_else(unreadable)
}

pub(crate) fn unreadable() -> Error {
    let message =
        "this node cannot read a record of the blobs, which a later release may have written: upgrade it";
    Error::new(ErrorKind::Corrupt, message)
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
