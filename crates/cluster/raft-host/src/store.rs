//! The log and the state of a replica, as records of the disk engine.
//!
//! They are in a bucket of their own, with the number of the strong bucket and the highest bit set. The position of an entry contains
//! the shard in its top six bits, the splits of its bucket in the next three, and the index below. Index 0 holds the records of the
//! state. Each record is a version byte followed by postcard data. So all shards of a node share one sync, and their logs are
//! encrypted and checked as all records are.
//!
//! The engine keeps entries only in its WAL. [`Applied`] reaches the engine with the records, in the unlogged batch of a checkpoint, so
//! a crash takes both back to the last flush.
//!
//! Invariant: the WAL has every entry after the flushed [`Applied`]. So applied entries leave the log only in an unlogged batch, or
//! once their changes are durable.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Error, ErrorKind, Position};
use slipring_raft::{Base, Entry, EntryId, Notes, Totals, Vote, Voters};
use slipring_replica::stored;
use slipring_storage::{Engine, RecordKey, Write};
use smallvec::SmallVec;

use crate::message::ShardId;

const VERSION: u8 = 1;
const INDEX_BITS: u32 = 55;
const SPLITS_BITS: u32 = 3;
/// A batch that is used again keeps a buffer of up to this size.
const BYTES_KEPT: usize = 1024;
const STATE: &[u8] = b"state";
const APPLIED: &[u8] = b"applied";
const RECOVERY: &[u8] = b"recovery";
const GAP: &[u8] = b"gap";
const DETACHED: &[u8] = b"detached";
const SPLIT: &[u8] = b"split";

/// The part of the state that rarely changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) generation: u64,
    pub(crate) vote: Vote,
    /// The voters at the applied entry.
    pub(crate) voters: Voters,
    /// The records of this range do not match the log, and must be fetched.
    pub(crate) missing: Option<RangeInclusive<Position>>,
    /// Fetched records may be as new as the entry at this index.
    pub(crate) whole_at: u64,
}

/// The part of the state that changes with the records, in the same batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applied {
    pub(crate) id: EntryId,
    pub(crate) totals: Totals,
    /// No entry before this index is stored.
    pub(crate) kept_from: u64,
}

/// What a replica knows about its keys at the applied entry. It follows [`Applied`] in the same record, so a release that does not
/// keep it up to date also drops it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Census {
    /// The numbers of keys, and of those that expire, if they are known.
    pub(crate) totals: Option<(u64, u64)>,
    /// The keys outside of this range need no migration.
    pub(crate) unmigrated: Option<RangeInclusive<Position>>,
}

impl Census {
    /// The census of a shard that may have any records.
    pub(crate) fn unknown(shard: ShardId) -> Self {
        Self { totals: None, unmigrated: Some(shard.range()) }
    }
}

/// The part of the state that is read only at startup. Logs of 0.1.2 lack it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// Startup replays the entries up to this one. The only voter does not update it, because its whole log is committed.
    pub(crate) commit: EntryId,
    /// The number of torn WAL tails that are known to have cost this log no committed entry.
    pub(crate) settled_tails: u64,
}

/// The revisions that the records in [`State::missing`] may lack. Only an unsafe recovery uses it. Logs of 0.1.2 lack it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    /// All records were whole at this revision.
    pub(crate) after: u64,
    /// The replica has applied every later change.
    pub(crate) until: u64,
}

/// The entry with which a shard has split. It is stored in the batch that applies it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) base: Base,
    /// Contains only the note of the shard's clock.
    pub(crate) notes: Notes,
}

/// The place of one replica's log.
#[derive(Clone, Copy)]
pub(crate) struct Store {
    pub(crate) id: ShardId,
    /// The number of the shard's ancestors. It keeps their logs apart from those of later shards with the same shard number.
    pub(crate) splits: u32,
}

/// Writes to a log that are stored together.
pub(crate) struct Batch {
    store: Store,
    /// Each record is a part of `bytes`.
    records: SmallVec<(u64, &'static [u8], Option<Range<usize>>), 2>,
    bytes: Vec<u8>,
}

impl Store {
    /// The engine's bucket, and the positions in it.
    pub(crate) fn places(self) -> (BucketId, RangeInclusive<Position>) {
        let (first, last) = (self.at(0, &[]), self.at(u64::MAX, &[]));
        (first.bucket, first.position..=last.position)
    }

    /// As [`Store::places`], for all shards that have ever had this shard number.
    pub(crate) fn all_places(self) -> (BucketId, RangeInclusive<Position>) {
        let (bucket, first) = Self { splits: 0, ..self }.places();
        let (_, last) = Self { splits: (1 << SPLITS_BITS) - 1, ..self }.places();
        (bucket, *first.start()..=*last.end())
    }

    pub(crate) fn batch(self) -> Batch {
        Batch { store: self, records: SmallVec::new(), bytes: Vec::new() }
    }

    /// # Errors
    /// `Corrupt`: a record is damaged or missing.
    pub(crate) fn state(self, engine: &dyn Engine) -> Result<(State, Applied), Error> {
        let both = self.read(engine, 0, STATE)?.zip(self.read(engine, 0, APPLIED)?);
        both.ok_or_else(|| Error::new(ErrorKind::Corrupt, "the state of the replica is missing"))
    }

    pub(crate) fn census(self, engine: &dyn Engine) -> Census {
        let both = self.read::<(Applied, Census)>(engine, 0, APPLIED).ok().flatten();
        both.map_or_else(|| Census::unknown(self.id), |(_, census)| census)
    }

    pub(crate) fn recovery(self, engine: &dyn Engine) -> Result<Recovery, Error> {
        Ok(self.read(engine, 0, RECOVERY)?.unwrap_or_default())
    }

    pub(crate) fn gap(self, engine: &dyn Engine) -> Result<Gap, Error> {
        Ok(self.read(engine, 0, GAP)?.unwrap_or_default())
    }

    pub(crate) fn split(self, engine: &dyn Engine) -> Result<Option<Split>, Error> {
        self.read(engine, 0, SPLIT)
    }

    /// The names of the detached nodes that the applied entries have left.
    pub(crate) fn detached(self, engine: &dyn Engine) -> Result<BTreeSet<Bytes>, Error> {
        Ok(self.read(engine, 0, DETACHED)?.unwrap_or_default())
    }

    /// The first index that the records may lack, if a damaged log can still tell.
    pub(crate) fn first_unapplied(self, engine: &dyn Engine) -> Result<Option<u64>, Error> {
        if let Ok(Some(applied)) = self.read::<Applied>(engine, 0, APPLIED) {
            return Ok(Some(applied.id.index + 1));
        }
        // Entries may be applied twice, if all later ones follow. So this is the start of the last run without a gap.
        let (bucket, positions) = self.places();
        let mut first = None;
        let mut next = 0;
        let visit = &mut |position: Position, _: &[u8], record: Option<&[u8]>| {
            let index = position.0 - positions.start().0;
            first = record.and(first.filter(|_| index == next).or(Some(index)));
            next = index + 1;
            true
        };
        engine.scan(bucket, self.at(1, &[]).position..=*positions.end(), None, visit).map_err(stored)?;
        Ok(first)
    }

    pub(crate) fn entry(self, engine: &dyn Engine, index: u64) -> Result<Option<Entry>, Error> {
        self.read(engine, index, &[])
    }

    fn read<T: DeserializeOwned>(
        self,
        engine: &dyn Engine,
        index: u64,
        key: &[u8],
    ) -> Result<Option<T>, Error> {
        let mut found = None;
        let decode = |record: &[u8]| postcard::from_bytes(record.strip_prefix(&[VERSION])?).ok();
        engine.read(self.at(index, key), &mut |record| found = record.map(decode)).map_err(stored)?;
        let damaged = || Error::new(ErrorKind::Corrupt, "a record of the log cannot be read");
        found.map(|decoded| decoded.ok_or_else(damaged)).transpose()
    }

    fn at(self, index: u64, key: &[u8]) -> RecordKey<'_> {
        let log = u64::from(self.id.number) << SPLITS_BITS | u64::from(self.splits);
        let position = Position(log << INDEX_BITS | index & ((1 << INDEX_BITS) - 1));
        RecordKey { bucket: BucketId(self.id.bucket.0 | 1 << 31), position, key }
    }
}

impl Batch {
    pub(crate) fn state(&mut self, state: &State) {
        self.put(0, STATE, state, 256);
    }

    pub(crate) fn applied(&mut self, applied: &Applied, census: &Census) {
        self.put(0, APPLIED, &(applied, census), 96);
    }

    pub(crate) fn recovery(&mut self, recovery: &Recovery) {
        self.put(0, RECOVERY, recovery, 32);
    }

    pub(crate) fn gap(&mut self, gap: Gap) {
        self.put(0, GAP, &gap, 32);
    }

    pub(crate) fn detached(&mut self, names: &BTreeSet<Bytes>) {
        self.put(0, DETACHED, names, 256);
    }

    pub(crate) fn split(&mut self, split: &Split) {
        self.put(0, SPLIT, split, 256);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn entry(&mut self, entry: &Entry) {
        self.put(entry.id.index, &[], entry, entry.size() as usize);
    }

    pub(crate) fn remove(&mut self, indices: impl Iterator<Item = u64>) {
        self.records.extend(indices.map(|index| (index, &[][..], None)));
    }

    pub(crate) fn writes(&self) -> SmallVec<Write<'_>, 4> {
        let mut writes = SmallVec::new();
        self.iter().for_each(|write| writes.push(write));
        writes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Write<'_>> {
        let all = self.records.iter();
        all.map(|(index, key, record)| Write {
            at: self.store.at(*index, key),
            record: record.clone().and_then(|range| self.bytes.get(range)),
        })
    }

    pub(crate) fn clear(&mut self) {
        if self.records.spilled() || self.bytes.capacity() > BYTES_KEPT {
            *self = self.store.batch();
        }
        self.records.clear();
        self.bytes.clear();
    }

    pub(crate) fn apply(&self, engine: &dyn Engine) -> Result<(), Error> {
        if self.is_empty() { Ok(()) } else { engine.apply(&self.writes()).map_err(stored) }
    }

    pub(crate) fn apply_unlogged(&self, engine: &dyn Engine) -> Result<(), Error> {
        engine.apply_unlogged(&self.writes()).map_err(stored)
    }

    fn put(&mut self, index: u64, key: &'static [u8], value: &impl Serialize, bytes: usize) {
        let start = self.bytes.len();
        self.bytes.reserve(bytes);
        self.bytes.push(VERSION);
        postcard::to_extend(value, &mut self.bytes).expect("a log has plain data");
        self.records.push((index, key, Some(start..self.bytes.len())));
    }
}
