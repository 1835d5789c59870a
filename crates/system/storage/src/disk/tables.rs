//! The newest records, in memory until the store has them.
//!
//! Writes go to the active table. Once it is large, it is frozen, and the store takes it over. Records have their stored
//! form, so an empty one hides an older record in the store.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use slipring_model::{BucketId, Position};

use super::batch;
use super::record::{SUM_BYTES, record_key, store_key};
use super::snapshot::Snapshot;
use crate::{Engine, MemoryEngine, RecordKey, Write};

/// The records, and their bytes, that are copied from a table at once.
const PIECE: (usize, usize) = (64, 256 * 1024);

/// The two tables, and the older records below them.
pub(super) struct Tables {
    pub(super) active: Arc<MemoryEngine>,
    pub(super) frozen: Option<Arc<MemoryEngine>>,
    pub(super) stored: Arc<Snapshot>,
}

/// Some records in order, each with its key.
pub(super) struct Piece {
    pub(super) records: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether more records may follow.
    pub(super) has_more: bool,
}

impl Tables {
    /// Calls `with` and returns `true` if a table has the record or its removal.
    pub(super) fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        [Some(&self.active), self.frozen.as_ref()].into_iter().flatten().any(|table| {
            let mut is_found = false;
            let read = table.read(at, &mut |record| {
                if let Some(record) = record {
                    is_found = true;
                    with(record.get(SUM_BYTES..));
                }
            });
            read.expect("memory returns every record");
            is_found
        })
    }

    /// Whether the tables have no records.
    pub(super) fn are_empty(&self) -> bool {
        self.frozen.is_none() && self.active.used() == 0
    }

    /// Some records of a bucket within a range, strictly after `after`. The newer table wins.
    pub(super) fn piece(
        &self,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
    ) -> Piece {
        let newer = piece_of(&self.active, bucket, range, after);
        let Some(frozen) = &self.frozen else { return newer };
        let older = piece_of(frozen, bucket, range, after);
        // Behind the last key of a piece that has more, records are missing.
        let lasts = [&newer, &older].map(|piece| piece.records.last().filter(|_| piece.has_more));
        let until = lasts.into_iter().flatten().map(|(key, _)| key).min().cloned();
        let mut records: BTreeMap<_, _> = older.records.into_iter().collect();
        records.extend(newer.records);
        if let Some(until) = &until {
            records.retain(|key, _| key <= until);
        }
        Piece { records: records.into_iter().collect(), has_more: until.is_some() }
    }
}

/// Stores the writes of an encoded batch in a table.
pub(super) fn store(table: &MemoryEngine, writes: &[u8]) {
    let write = |(key, record)| Some(Write { at: record_key(key)?, record: Some(record) });
    let mut writes = batch::writes(writes).filter_map(write);
    let stored = match (writes.next(), writes.next()) {
        (Some(only), None) => table.apply(&[only]),
        (first, second) => table.apply(&first.into_iter().chain(second).chain(writes).collect::<Vec<_>>()),
    };
    stored.expect("memory takes every write");
}

/// As [`Tables::piece`], for one table.
pub(super) fn piece_of(
    table: &MemoryEngine,
    bucket: BucketId,
    range: &RangeInclusive<Position>,
    after: Option<(Position, &[u8])>,
) -> Piece {
    let (mut records, mut bytes, mut has_more) = (Vec::new(), 0, false);
    let scanned = table.scan(bucket, range.clone(), after, &mut |position, key, record| {
        has_more = records.len() >= PIECE.0 || bytes >= PIECE.1;
        if !has_more {
            let record = record.unwrap_or_default();
            bytes += key.len() + record.len();
            records.push((store_key(RecordKey { bucket, position, key }), record.to_vec()));
        }
        !has_more
    });
    scanned.expect("memory returns every record");
    Piece { records, has_more }
}
