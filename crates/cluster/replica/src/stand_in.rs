//! The cells that this node holds as a stand-in for the replicas of sloppy buckets. They are hints with a value.
//!
//! They lie in the engine of their bucket under another id, so scans, counts, exchanges and moves never meet them.
//!
//! Invariant: the count of a bucket is never lower than the number of its records. The purge relies on a count of 0.
//! Source: Dynamo (SOSP 2007), 4.6.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use slipring_model::{Actor, BucketId, Dot, Error, ErrorKind, Position, Room, Timestamp};
use slipring_service::Cell;
use slipring_storage::{RecordKey, Write};
use slipring_tasks::lock_unless_crowded;

use crate::bucket::Bucket;
use crate::budget::PIECE_RECORDS;
use crate::failure::{damaged, stored};

/// The most bytes of a piece with several cells.
const PIECE_BYTES: usize = 256 * 1024;

/// The writes that this node holds for absent replicas.
#[derive(Default)]
pub struct StandInStore(Mutex<State>);

#[derive(Default)]
struct State {
    /// A bucket is counted at its first use.
    counts: BTreeMap<BucketId, u64>,
    counter: u64,
    last_stamp: Timestamp,
}

/// One key that waits for its handoff.
pub struct HeldCell {
    /// The name of its record.
    pub key: Bytes,
    /// `None` if the record is damaged.
    pub cell: Option<Bytes>,
}

/// The held cells of one bucket. Nobody else changes or counts them while this value lives.
pub struct LockedStandIn<'s> {
    state: MutexGuard<'s, State>,
    bucket: &'s Bucket,
}

impl StandInStore {
    /// The id under which an engine stores the held cells of a bucket.
    #[must_use]
    pub fn records_of(bucket: BucketId) -> BucketId {
        BucketId(bucket.0 | 1 << 30)
    }

    /// Locks the store.
    ///
    /// # Errors
    /// `Overloaded`: the holder of the lock waits for the disk.
    pub fn lock<'s>(&'s self, bucket: &'s Bucket) -> Result<LockedStandIn<'s>, Error> {
        let message = "earlier writes still wait for the disk of a stand-in; nothing was done: try again";
        let state = lock_unless_crowded(&self.0).ok_or_else(|| Error::new(ErrorKind::Overloaded, message))?;
        Ok(LockedStandIn { state, bucket })
    }

    /// The number of held keys of a bucket.
    ///
    /// # Errors
    /// The disk hangs or has failed.
    pub fn count(&self, bucket: &Bucket) -> Result<u64, Error> {
        if bucket.policy.is_sloppy() { self.lock(bucket)?.count() } else { Ok(0) }
    }

    /// The held cell of a key.
    ///
    /// # Errors
    /// The record is damaged, or the engine has failed.
    pub fn cell(bucket: &Bucket, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut cell = None;
        bucket
            .engine
            .read(at(bucket, key), &mut |record| cell = record.map(Bytes::copy_from_slice))
            .map_err(stored)?;
        Ok(cell)
    }

    /// The next cells of a range, after a key. `records` is the id under which the bucket's engine stores them.
    ///
    /// # Errors
    /// The engine has failed.
    pub fn piece(
        bucket: &Bucket,
        records: BucketId,
        range: RangeInclusive<Position>,
        after: Option<&[u8]>,
    ) -> Result<Vec<HeldCell>, Error> {
        let mut piece = Vec::new();
        let mut bytes = 0;
        let visit = &mut |_, key: &[u8], record: Option<&[u8]>| {
            bytes += key.len() + record.map_or(0, <[u8]>::len);
            if bytes > PIECE_BYTES && !piece.is_empty() {
                return false;
            }
            let cell = record.filter(|record| Cell::decode(record).is_ok()).map(Bytes::copy_from_slice);
            piece.push(HeldCell { key: Bytes::copy_from_slice(key), cell });
            piece.len() < PIECE_RECORDS
        };
        let after = after.map(|key| (Position::of(key), key));
        bucket.engine.scan(records, range, after, visit).map_err(stored)?;
        Ok(piece)
    }
}

impl LockedStandIn<'_> {
    /// Issues the dot of a write. The counter outlives the handoff, so no dot names two writes.
    pub fn next_dot(&mut self, actor: Actor) -> Dot {
        self.state.counter += 1;
        Dot { actor, counter: self.state.counter }
    }

    /// A timestamp after `floor`, and after all writes that this process has held.
    #[must_use]
    pub fn next_stamp(&self, wall_ms: u64, floor: Timestamp) -> Timestamp {
        Timestamp::next(wall_ms, self.state.last_stamp, floor)
    }

    /// Merges a write into the held cell of its key.
    ///
    /// # Errors
    /// `Overloaded`: the engine has no room. Others are those of the engine.
    pub fn hold(&mut self, key: &[u8], write: Cell<'_>) -> Result<(), Error> {
        let bucket = self.bucket;
        self.state.last_stamp = self.state.last_stamp.max(write.last_stamp());
        let before = StandInStore::cell(bucket, key)?;
        let held = before.as_deref().map(Cell::decode).transpose().map_err(damaged)?;
        let mut record = Vec::new();
        held.unwrap_or_default().merge(write).encode(&mut record);
        if bucket.engine.room((key.len() + record.len()) as u64) != Room::Ample {
            return Err(Self::no_room());
        }
        // A write that fails may be stored all the same, so it counts first.
        let count = self.count()? + u64::from(before.is_none());
        self.state.counts.insert(bucket.id, count);
        bucket.engine.apply(&[Write { at: at(bucket, key), record: Some(&record) }]).map_err(stored)
    }

    /// The error for a write that too few stand-ins have room for.
    #[must_use]
    pub fn no_room() -> Error {
        let message = "the replicas of the key are away, and a stand-in has no room for the write; nothing was done: free space, or \
            start the replicas";
        Error::new(ErrorKind::Overloaded, message)
    }

    /// Removes cells after their handoff, except those that were written again. Returns their number.
    ///
    /// # Errors
    /// The engine has failed.
    pub fn release(&mut self, piece: &[HeldCell]) -> Result<u64, Error> {
        let bucket = self.bucket;
        let count = self.count()?;
        let mut removals = Vec::new();
        for HeldCell { key, cell } in piece {
            // No write replaces a damaged record.
            if cell.is_none() || StandInStore::cell(bucket, key)? == *cell {
                removals.push(Write { at: at(bucket, key), record: None });
            }
        }
        if !removals.is_empty() {
            bucket.engine.apply(&removals).map_err(stored)?;
        }
        self.state.counts.insert(bucket.id, count.saturating_sub(removals.len() as u64));
        Ok(removals.len() as u64)
    }

    /// Forgets the count, which failed writes and dropped tables leave too high.
    pub fn forget_count(&mut self) {
        self.state.counts.remove(&self.bucket.id);
    }

    fn count(&mut self) -> Result<u64, Error> {
        if let Some(count) = self.state.counts.get(&self.bucket.id) {
            return Ok(*count);
        }
        let mut count = 0;
        let visit = &mut |_, _: &[u8], _: Option<&[u8]>| {
            count += 1;
            true
        };
        let records = StandInStore::records_of(self.bucket.id);
        self.bucket.engine.scan(records, Position(0)..=Position(u64::MAX), None, visit).map_err(stored)?;
        self.state.counts.insert(self.bucket.id, count);
        Ok(count)
    }
}

fn at<'k>(bucket: &Bucket, key: &'k [u8]) -> RecordKey<'k> {
    RecordKey { bucket: StandInStore::records_of(bucket.id), position: Position::of(key), key }
}
