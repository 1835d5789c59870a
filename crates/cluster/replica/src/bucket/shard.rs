//! The records of a shard of a strong bucket: the entries that change them, and the pages in which replicas copy and compare them.
//!
//! The replica of the shard calls all of this under its own lock, so no other writer exists.

pub(super) mod apply;
pub(super) mod base;
pub mod fetched;
pub mod locks;
pub(super) mod proposal;
pub(super) mod splices;
pub(super) mod torn;
pub(super) mod uses;

use std::ops::{Deref, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Error, Position, Room, limits, record_name};
use slipring_service::Cell;
use slipring_service::keyspace::ShardRecord;
use slipring_storage::{PackCache, Write};

use super::records::live::{Counts, Effect};
use super::records::scan::{PieceSize, ShardPage};
use super::{RecordStore, Refusal};
use crate::failure::stored;
use uses::KeyUses;

/// This node's copies of the shards of a strong bucket. It dereferences to its record store.
///
/// The state of a leader, such as its locks, belongs to the replica of each shard.
pub struct ShardState {
    records: Arc<RecordStore>,
    /// When and how often the bucket's keys were used.
    pub uses: Arc<KeyUses>,
}

impl Deref for ShardState {
    type Target = RecordStore;

    #[inline(always)]
    fn deref(&self) -> &RecordStore {
        &self.records
    }
}

impl ShardState {
    pub(super) fn new(records: Arc<RecordStore>) -> Self {
        Self { records, uses: Arc::default() }
    }

    /// The first records of a range. Records on one position stay on one page.
    ///
    /// # Errors
    /// `Corrupt`: one of the records is damaged.
    pub fn shard_page(&self, range: RangeInclusive<Position>) -> Result<ShardPage, Error> {
        self.short_page(range, limits::PAGE_RECORDS_MAX)
    }

    /// As [`ShardState::shard_page`], for work that requests wait for. The page also ends early if the scan passes many recent removals.
    ///
    /// # Errors
    /// As [`ShardState::shard_page`].
    pub fn brief_page(&self, range: RangeInclusive<Position>) -> Result<ShardPage, Error> {
        self.read_page(limits::PAGE_RECORDS_MAX, |visit| self.engine.scan_briefly(self.id, range, visit))
    }

    /// Replaces the first stored records of a range from `records`, which contains the whole range. Stores `also` in the same
    /// batch. Returns the position of the rest. The caller must count the keys again.
    ///
    /// # Errors
    /// `Stale`: the bucket was split, so the next view has its successor. Otherwise, the batch may be stored or not.
    pub fn replace_range(
        &self,
        range: RangeInclusive<Position>,
        records: &[(Bytes, Bytes)],
        also: &[Write<'_>],
    ) -> Result<Option<Position>, Refusal> {
        let (mut old, mut next, from) = (Vec::<(Position, Bytes)>::new(), None, *range.start());
        let visit = &mut |position, name: &[u8], _: Option<&[u8]>| {
            if old.len() >= 2 * limits::PAGE_RECORDS_MAX
                && old.last().is_some_and(|(last, _)| *last != position)
            {
                next = Some(position);
                return false;
            }
            old.push((position, Bytes::copy_from_slice(name)));
            true
        };
        self.engine.scan(self.id, range.clone(), None, visit).map_err(stored)?;
        let done = from..=next.map_or(*range.end(), |next| Position(next.0 - 1));
        let new = records.iter().map(|(name, record)| self.write(name, Some(record)));
        // Equal records are written too, because the engine may drop their damaged table.
        let mut writes: Vec<Write<'_>> = new.filter(|write| done.contains(&write.at.position)).collect();
        writes.sort_unstable_by_key(|write| write.at);
        let removals =
            old.iter().map(|(position, name)| Write { at: self.at(*position, name), record: None });
        let is_gone =
            |removal: &Write<'_>| writes.binary_search_by_key(&removal.at, |write| write.at).is_err();
        let removals: Vec<Write<'_>> = removals.filter(is_gone).collect();
        writes.extend(removals);
        self.store_uncounted(writes, also)?;
        self.load_flush_marks(&done)?;
        self.note_deadline(*done.start(), 0);
        self.damaged.lock().retain(|(position, _)| !done.contains(position));
        Ok(next)
    }

    /// Whether the disk would still accept all writes if `bytes` more were in use. Unlike a rejected write, asking does not mark the disk
    /// as short of space.
    pub fn has_headroom(&self, bytes: u64) -> bool {
        let space = self.engine.space();
        self.engine.room(0) == Room::Ample
            && (space.limit == 0 || space.free.saturating_sub(space.reserve) >= bytes)
    }

    /// The positions of the deleted keys and objects among the first headers of a range, and the position of the rest. Also visits
    /// the name and the record of each header there. A large record is passed as empty.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn tombstones(
        &self,
        range: RangeInclusive<Position>,
        mut visit_header: impl FnMut(&[u8], Option<&[u8]>),
    ) -> Result<(Vec<Position>, Option<Position>), Error> {
        let mut found = Vec::new();
        let rest = self.skim_keys(range, PieceSize::USUAL, |position, name, record| {
            if !record_name::is_cell(name) {
                visit_header(name, record);
            }
            let unusual = record.filter(|record| ShardRecord::decode(record).is_none());
            found.extend(
                unusual
                    .is_some_and(|record| Cell::decode(record).is_ok_and(|cell| cell.is_bare()))
                    .then_some(position),
            );
            true
        })?;
        Ok((found, rest))
    }

    /// The names of some records of a range that have expired at `now_ms`.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn due(&self, range: &RangeInclusive<Position>, now_ms: u64) -> Result<Vec<Bytes>, Error> {
        let mut names = Vec::new();
        for partition in self.partitions_of(range) {
            let mut guard = self.partition(partition.start(self.bits));
            if guard.is_over || !guard.expiries.is_due(now_ms) {
                continue;
            }
            for at in guard.expiries.take_passed(limits::PAGE_RECORDS_MAX.saturating_sub(names.len()), now_ms)
            {
                let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
                    // The expiry time stays in the index until the entry that removes the value is applied.
                    if let Some(end) = self.decode(position, name, record).and_then(|cell| cell.first_end()) {
                        guard.expiries.add(end, position, name);
                        names.extend((end <= now_ms).then(|| Bytes::copy_from_slice(name)));
                    }
                    true
                };
                let scanned = self.scan_piece_in(self.expiring_spaces(), at..=at, PieceSize::USUAL, visit);
                scanned.inspect_err(|_| guard.expiries.doubt())?;
            }
            self.read_expiries(&mut guard, partition, now_ms)?;
        }
        Ok(names)
    }

    pub(super) fn write<'w>(&self, name: &'w [u8], record: Option<&'w [u8]>) -> Write<'w> {
        Write { at: self.at(Position::of(name), name), record }
    }

    pub(super) fn store_uncounted<'w>(
        &self,
        mut writes: Vec<Write<'w>>,
        also: &[Write<'w>],
    ) -> Result<(), Refusal> {
        let effects = vec![Effect { was: Counts::default(), is: Counts::default() }; writes.len()];
        let mut held = self.lock_partitions(writes.iter().map(|write| write.at.position))?;
        writes.extend_from_slice(also);
        Ok(self.store(&mut held, &writes, &effects, &PackCache::default(), None)?)
    }
}
