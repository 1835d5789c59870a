//! The copies that replicas exchange: one cell, or a bundle with the records of a transaction at one instant.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_clients::Reservation;
use slipring_model::{Error, ErrorKind, Position, limits, planted, record_name};
use slipring_service::keyspace::is_continued;
use slipring_service::{Bundle, Cell, Scope, digest_of};
use slipring_storage::PackCache;

use super::Transaction;
use super::records::{Records, check_size, counted_bytes, record_beside, run_for_records, touch};
use crate::bucket::records::verdicts::Headers;
use crate::bucket::{Partition, Purpose, QuorumReplica, not_a_cell};
use crate::failure::damaged;

/// The copy of the header of a key, or the bundle of several records at one instant.
pub fn copy(
    bucket: &QuorumReplica,
    position: Position,
    key: &Bytes,
    more: &Scope,
) -> Result<Option<Bytes>, Error> {
    if more.is_empty() {
        return bucket.cell(position, key);
    }
    let _unchanged = bucket.partition(position);
    let mut records = Records::new();
    // The write of these records may have happened, so their copy cannot be rejected.
    run_for_records(more.names.len(), || {
        touch(bucket, &mut records, &mut 0, position, key, more, &Reservation::default())
    })?;
    let cells = records.iter().filter_map(|(name, touched)| Some((&name[..], touched.record.as_deref()?)));
    Ok(Some(Bundle::encode_cells(cells)))
}

/// The current copy of the records in an earlier one. `None` unless each of them has seen all that it had then.
pub fn copy_again(bucket: &QuorumReplica, key: &Bytes, earlier: &Bytes) -> Option<Bytes> {
    let _unchanged = bucket.partition(Position::of(key));
    let again = |name: &Bytes, earlier: &Bytes| {
        let now = bucket.cell(Position::of(name), name).ok()??;
        let descends = Cell::decode(&now).ok()?.context.descends(&Cell::decode(earlier).ok()?.context);
        descends.then_some(now)
    };
    let Ok(Bundle(cells)) = Bundle::decode(earlier) else { return again(key, earlier) };
    let cells = cells.iter().map(|(name, earlier)| Some((name.clone(), again(name, earlier)?)));
    let bundle = Bundle(cells.collect::<Option<_>>()?);
    check_size(bundle.0.iter().map(|(name, cell)| name.len() + counted_bytes(cell)).sum()).ok()?;
    Some(bundle.encode())
}

/// The digest of the same copy as [`copy`] returns.
pub fn digest(
    bucket: &QuorumReplica,
    position: Position,
    key: &[u8],
    more: &Scope,
) -> Result<Option<u64>, Error> {
    if !more.is_empty() {
        let copy = copy(bucket, position, &Bytes::copy_from_slice(key), more)?;
        return copy.as_deref().map(digest_of).transpose().map_err(damaged);
    }
    let mut digest = Ok(None);
    bucket.read(position, key, &mut |record| digest = record.map(digest_of).transpose())?;
    bucket.noting(position, key, digest.map_err(damaged))
}

impl Transaction<'_> {
    /// Merges all cells of a bundle, or none.
    pub(in crate::bucket) fn merge(
        mut self,
        bucket: &QuorumReplica,
        position: Position,
        bundle: &[u8],
    ) -> Result<(), Error> {
        let mut cells = Bundle::decode(bundle).map_err(|_| not_a_cell())?.0;
        // Planted bug: a replica stores only a part of the changes of a transaction.
        if planted("SplitTransaction") {
            cells.pop_last();
        }
        let partition = &mut *self.partition;
        if bucket.hooks.evictor.is_some() {
            drop_evicted(bucket, partition, position, &mut cells)?;
        }
        let mut headers = Headers::default();
        for (key, cell) in &cells {
            if key.len() > limits::RECORD_NAME_BYTES_MAX {
                return Err(Error::new(ErrorKind::Invalid, "the key is longer than 4096 bytes"));
            }
            let record = record_beside(bucket, position, key, &mut self.writes.packs)?;
            if record.is_none() && partition.quorum.floors.epoch > 0 && headers.is_dead(bucket, key, cell)? {
                continue;
            }
            let header = headers.of_member(bucket, key)?;
            let merged = partition.merge(record.as_deref(), cell, header).map(|mut merged| {
                // A header that replaces the stored one has come together with its members.
                merged.may_disagree &= partition.scratch != *cell
                    || !merged.difference.as_ref().is_some_and(|new| new.is.is_live);
                merged
            });
            if !record_name::is_cell(key) && merged.as_ref().is_ok_and(|merged| merged.difference.is_some()) {
                headers.set(key, &partition.scratch);
            }
            let header = headers.of_member(bucket, key)?;
            bucket.add_merged(partition, self.writes, &mut self.demand, key, header, merged)?;
        }
        self.commit(Purpose::consume_if(self.demand.ends_value), None)
    }
}

/// Drops the changes of collections that this cache has evicted. It would otherwise have only some of their members.
fn drop_evicted(
    bucket: &QuorumReplica,
    partition: &mut Partition,
    position: Position,
    cells: &mut BTreeMap<Bytes, Bytes>,
) -> Result<(), Error> {
    let mut evicted = BTreeSet::new();
    for (name, cell) in cells.iter().filter(|(name, _)| !record_name::is_cell(name)) {
        let record = record_beside(bucket, position, name, &mut PackCache::default())?;
        let is_missing = record.is_none() && bucket.has_forgotten();
        if bucket.is_overlooked(name, record.as_deref(), cell) {
            bucket.evict_overlooked(partition, Position::of(name))?;
            evicted.insert(name.clone());
        } else if is_missing && Cell::decode(cell).is_ok_and(|header| is_continued(&header)) {
            evicted.insert(name.clone());
        }
    }
    cells.retain(|name, _| !evicted.contains(record_name::split(name).0));
    Ok(())
}
