//! The records that the requests of services use in a transaction, with their changes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use slipring_clients::Reservation;
use slipring_model::{Dot, Error, ErrorKind, Position, check_message_size, limits, planted, record_name};
use slipring_service::keyspace::slice_of_name;
use slipring_service::{Cell, Scope};
use slipring_storage::PackCache;

use super::super::{QuorumReplica, RecordStore, decode};
use crate::bucket::records::live::Difference;
use crate::failure::stored;

/// The records that a transaction uses, by name.
pub(in crate::bucket) type Records = BTreeMap<Bytes, Touched>;

/// A record that a transaction uses.
#[derive(Default)]
pub(in crate::bucket) struct Touched {
    /// The current record. The transaction's own changes are part of it.
    pub(in crate::bucket) record: Option<Vec<u8>>,
    /// The difference from the stored record, if the transaction has changed it.
    pub(in crate::bucket) difference: Option<Difference>,
}

/// Runs work on `count` records. If it takes long, other threads run the tasks of this one.
#[inline]
pub(in crate::bucket) fn run_for_records<R>(count: usize, work: impl FnOnce() -> R) -> R {
    const MANY_RECORDS: usize = 4096;
    if count < MANY_RECORDS { work() } else { slipring_tasks::block_in_place(work) }
}

/// Reads the records of a key that a request uses. `at` is in the partition that must have them.
pub(super) fn touch(
    bucket: &QuorumReplica,
    records: &mut Records,
    bytes: &mut usize,
    at: Position,
    key: &Bytes,
    scope: &Scope,
    memory: &Reservation<'_>,
) -> Result<(), Error> {
    let mut pack = PackCache::default();
    for name in std::iter::once(key).chain(&scope.names) {
        let Entry::Vacant(entry) = records.entry(name.clone()) else { continue };
        let record = record_beside(bucket, at, name, &mut pack)?;
        *bytes += name.len() + record.as_deref().map_or(0, counted_bytes);
        check_size(*bytes)?;
        memory.resize(*bytes)?;
        entry.insert(Touched { record, difference: None });
    }
    for header in &scope.whole {
        for (name, record) in cells_of(bucket, header, bytes)? {
            records.entry(name).or_insert(Touched { record: Some(record), difference: None });
        }
        memory.resize(*bytes)?;
    }
    Ok(())
}

/// Reads a record of the locked partition, which contains `at`.
pub(super) fn record_beside(
    bucket: &QuorumReplica,
    at: Position,
    name: &[u8],
    pack: &mut PackCache,
) -> Result<Option<Vec<u8>>, Error> {
    let (header, subkey) = record_name::split(name);
    let header = bucket.at(position_beside(bucket, at, header)?, header);
    let mut record = None;
    bucket.open_key(header, pack)?;
    bucket.read_of_key(header, subkey, pack, |found| record = Some(found.to_vec()))?;
    Ok(record)
}

/// The position of a record that must be in the same partition as `at`.
pub(super) fn position_beside(bucket: &QuorumReplica, at: Position, name: &[u8]) -> Result<Position, Error> {
    let position = Position::of(name);
    if position.partition(bucket.bits) != at.partition(bucket.bits) {
        let message = "the keys of a transaction must have the same hash tag, such as {user}; nothing was done: rename them, or \
             run `slipring bucket convert NAME --preset strong`";
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    Ok(position)
}

/// Reads all living cells of a key, or of a slice of it. Adds their size to `bytes`.
pub(in crate::bucket) fn cells_of(
    bucket: &RecordStore,
    name: &Bytes,
    bytes: &mut usize,
) -> Result<Vec<(Bytes, Vec<u8>)>, Error> {
    let (mut cells, mut is_damaged, (header, range)) = (Vec::new(), false, slice_of_name(name));
    let cleared = bucket.cell(Position::of(header), header)?;
    let cleared = decode(cleared.as_deref())?;
    let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
        // Other keys can be at these positions, too.
        let (of, subkey) = record_name::split(name);
        if of != header || subkey.is_none() {
            return true;
        }
        let Some(record) = record else {
            bucket.note_damage(position, name);
            is_damaged = true;
            return true;
        };
        let is_dead = Cell::decode(record).is_ok_and(|cell| {
            let writes: Vec<Dot> = cell.siblings.iter().map(|sibling| sibling.dot).collect();
            cleared.has_cleared(&writes)
        });
        // Planted bug: a key that was cleared still has its old cells once it has a value again.
        if is_dead && !planted("ForgetClearing") {
            return true;
        }
        *bytes += name.len() + counted_bytes(record);
        cells.push((Bytes::copy_from_slice(name), record.to_vec()));
        *bytes <= limits::TRANSACTION_BYTES_MAX
    };
    bucket.engine.scan(bucket.id, range, None, visit).map_err(stored)?;
    if is_damaged {
        return Err(Error::new(ErrorKind::Corrupt, "a cell of the key is damaged; another replica has it"));
    }
    check_size(*bytes)?;
    Ok(cells)
}

/// The bytes with which a stored record counts in a transaction. Concurrent values count as one, or nothing could read or replace them.
#[inline]
pub(super) fn counted_bytes(record: &[u8]) -> usize {
    record.len().min(limits::VALUE_BYTES_MAX)
}

/// Checks that the records of a transaction fit into one message between nodes.
#[inline]
pub(super) fn check_size(bytes: usize) -> Result<(), Error> {
    check_message_size(bytes, "the keys of the transaction have")
}
