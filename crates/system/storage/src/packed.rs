//! An engine that stores the header and the members of a small key as one record, a *pack*.
//!
//! Its callers see the records that they wrote, so replicas need not agree on which keys are packed. A pack has the name of its
//! header, and the first position that a cell of its key can have. A scan therefore meets it before the places of its records.
//!
//! Invariant: a record is either in the pack of its key or *loose*, at its own place. One batch moves it from one to the other.

mod cache;
mod codec;
mod filter;
mod scan;
mod write_set;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use slipring_model::{BucketId, Position, Room, Space, record_name};
use slipring_tasks::lock_shared;

use crate::{Engine, Error, RecordKey, Unreadable, Write};
pub use cache::{PackCache, PackLookup};
use filter::Filter;
use scan::Unpacker;
use write_set::WriteSet;

/// Packs the small keys of one bucket. The records of other buckets pass unchanged.
///
/// Reads and scans may run at any time. Writes to one slot must not overlap, because they read before they write.
pub struct PackedEngine {
    engine: Arc<dyn Engine>,
    bucket: BucketId,
    is_packing: AtomicBool,
    /// The positions that may have a pack. It spares strings and large keys a second lookup.
    packs: Filter,
    /// The positions that may have a loose member. It spares small keys the lookups of their new members, and never shrinks.
    loose_members: Filter,
    /// Whether these two filters include the records that existed before this engine.
    are_filters_complete: AtomicBool,
    /// The keys that were too large for a pack. A wrong entry only leaves a small key loose.
    large_keys: Filter,
    /// Scans share it, and loose records move into a pack under it. A scan that had passed the pack would miss them.
    moving: RwLock<()>,
    /// Rises before and after each such move, so that a read needs no lock (a seqlock).
    moves: AtomicU64,
}

impl PackedEngine {
    /// Reads and updates the packs that a bucket has in `engine`. Packs each small key when one of its members is written.
    #[must_use]
    pub fn new(engine: Arc<dyn Engine>, bucket: BucketId) -> Self {
        Self {
            engine,
            bucket,
            is_packing: AtomicBool::new(true),
            packs: Filter::default(),
            loose_members: Filter::default(),
            are_filters_complete: AtomicBool::new(false),
            large_keys: Filter::default(),
            moving: RwLock::default(),
            moves: AtomicU64::new(0),
        }
    }

    /// From now on, creates no packs. Tests use it to get the loose keys that format 1 has.
    pub fn stop_packing(&self) {
        self.is_packing.store(false, Ordering::Release);
    }

    /// The engine below, in which a pack is one record.
    #[must_use]
    pub fn inner(&self) -> &dyn Engine {
        self.engine.as_ref()
    }

    /// Declares that scans have visited the whole bucket. Until then, every access looks for a pack.
    pub fn note_all_scanned(&self) {
        self.are_filters_complete.store(true, Ordering::Release);
    }

    /// Appends the positions of packs and of loose members, so that the next start needs no scan.
    pub fn save_filter(&self, bytes: &mut Vec<u8>) {
        assert!(self.has_complete_filters(), "an incomplete filter would hide keys");
        let start = bytes.len();
        self.packs.save(bytes);
        let pack_bytes = (bytes.len() - start) as u32;
        self.loose_members.save(bytes);
        bytes.extend_from_slice(&pack_bytes.to_le_bytes());
    }

    /// Uses the bytes that [`Self::save_filter`] wrote after the last write. Returns whether they are valid.
    #[must_use]
    pub fn restore_filter(&self, bytes: &[u8]) -> bool {
        let restore = || {
            let (filters, pack_bytes) = bytes.split_last_chunk()?;
            let (packs, loose_members) = filters.split_at_checked(u32::from_le_bytes(*pack_bytes) as usize)?;
            self.packs.restore(packs)?;
            self.loose_members.restore(loose_members)
        };
        let is_valid = restore().is_some();
        self.are_filters_complete.fetch_or(is_valid, Ordering::Release);
        is_valid
    }

    /// The place of the pack of a key, if that pack is damaged.
    ///
    /// Its members are unknown, so all reads of the key fail. Writes store loose records, which show once the pack is removed.
    #[must_use]
    pub fn damaged_pack<'k>(&self, header: &'k [u8]) -> Option<RecordKey<'k>> {
        let at = RecordKey { bucket: self.bucket, position: Position::of(header), key: header };
        let is_damaged = !record_name::is_cell(header)
            && matches!(PackCache::default().load(self, at), Err(Error::Damaged { .. }));
        is_damaged.then(|| pack_of(at))
    }

    /// As [`Engine::apply`], but `apply` gets the writes for [`Self::inner`], and must apply them. The packs in `cache` are not read again.
    ///
    /// # Errors
    /// Those of `apply`, and any disk error.
    #[inline(always)]
    pub fn apply_with(
        &self,
        writes: &[Write<'_>],
        cache: &PackCache,
        apply: impl Fn(&[Write<'_>]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if writes.iter().any(|write| self.may_have_pack(write.at) || record_name::is_cell(write.at.key)) {
            return WriteSet::of(self, writes, cache)?.commit(&apply);
        }
        apply(writes)
    }

    #[inline]
    fn has_complete_filters(&self) -> bool {
        self.are_filters_complete.load(Ordering::Acquire)
    }

    fn note_loose(&self, position: Position, name: &[u8]) {
        if record_name::is_cell(name) {
            self.loose_members.insert(position);
        }
    }

    fn may_have_loose_member(&self, at: RecordKey<'_>) -> bool {
        at.bucket != self.bucket || !self.has_complete_filters() || self.loose_members.contains(at.position)
    }

    #[inline]
    fn may_have_pack(&self, at: RecordKey<'_>) -> bool {
        at.bucket == self.bucket && (!self.has_complete_filters() || self.packs.contains(at.position))
    }

    /// Calls `with` and returns `true` if the record exists.
    #[inline(always)]
    fn find(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<bool, Error> {
        // The pack comes first, so a record that leaves it at this moment is found at its own place.
        if self.may_have_pack(at) {
            if is_pack(at.position, at.key) {
                return Ok(false);
            }
            if self.find_in_pack(at, with)? {
                return Ok(true);
            }
        }
        let mut is_found = false;
        self.engine.read(at, &mut |record| {
            is_found = record.is_some();
            if is_found {
                with(record);
            }
        })?;
        Ok(is_found)
    }

    fn find_in_pack(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<bool, Error> {
        let pack = pack_of(at);
        if !is_packable(at.position, at.key) || !is_pack(pack.position, pack.key) {
            return Ok(false);
        }
        let (_, subkey) = record_name::split(at.key);
        let mut found = Ok(None);
        self.engine
            .read(pack, &mut |bytes| found = bytes.map_or(Ok(None), |bytes| codec::find(bytes, subkey)))?;
        let Some(cell) = found.map_err(|_| damaged(pack))? else { return Ok(false) };
        with(Some(&cell));
        Ok(true)
    }
}

/// As [`Engine::scan`] of a [`PackedEngine`], for a checker that reads an engine while nothing writes to it.
///
/// # Errors
/// As [`Engine::scan`].
pub fn scan_unpacked(
    engine: &dyn Engine,
    bucket: BucketId,
    range: RangeInclusive<Position>,
    with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
) -> Result<(), Error> {
    Unpacker::new(bucket, range, None, with).run(engine, None)
}

/// The position of the pack of a key that has a record at `position`.
#[inline]
fn pack_position(position: Position) -> Position {
    *position.of_cells().start()
}

fn pack_of(at: RecordKey<'_>) -> RecordKey<'_> {
    RecordKey { position: pack_position(at.position), key: record_name::split(at.key).0, ..at }
}

/// Whether this is the place of a pack. A key whose header happens to lie there is never packed.
#[inline]
fn is_pack(position: Position, name: &[u8]) -> bool {
    if position != pack_position(position) {
        return false;
    }
    let own = Position::of(name);
    own != position && pack_position(own) == position && !record_name::is_cell(name)
}

/// Whether a pack can contain a record: it stores no positions, and a scan must meet it before the record.
fn is_packable(position: Position, name: &[u8]) -> bool {
    position != pack_position(position) && position == Position::of(name)
}

/// Visits the subkey and the cell of each record that a stored record stands for. The header has no subkey.
pub(crate) fn unpack(
    at: RecordKey<'_>,
    stored: &[u8],
    mut visit: impl FnMut(Option<&[u8]>, &[u8]),
) -> Result<(), Error> {
    if !is_pack(at.position, at.key) {
        visit(record_name::split(at.key).1, stored);
        return Ok(());
    }
    for (subkey, cell) in codec::decode(stored).map_err(|_| damaged(at))?.records() {
        visit(subkey, cell);
    }
    Ok(())
}

fn damaged(pack: RecordKey<'_>) -> Error {
    Error::Damaged {
        place: format!("a record of bucket {} at position {:016x}", pack.bucket.0, pack.position.0),
        detail: "the members of its key cannot be read".to_owned(),
    }
}

impl Engine for PackedEngine {
    fn read(&self, at: RecordKey<'_>, with: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let moves = self.moves.load(Ordering::SeqCst);
        if self.find(at, with)? {
            return Ok(());
        }
        // The record may have moved into its pack between the two lookups.
        if !moves.is_multiple_of(2) || moves != self.moves.load(Ordering::SeqCst) {
            let _no_move = lock_shared(&self.moving);
            if self.find(at, with)? {
                return Ok(());
            }
        }
        with(None);
        Ok(())
    }

    fn prefetch(&self, bucket: BucketId, positions: &[Position]) {
        self.packs.prefetch(positions);
        self.engine.prefetch(bucket, positions);
        // A pack does not lie at the position of its header.
        let packed = positions.iter().filter(|position| self.packs.contains(**position));
        let packs: Vec<Position> = packed.copied().map(pack_position).collect();
        if !packs.is_empty() {
            self.engine.prefetch(bucket, &packs);
        }
    }

    fn apply(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        self.apply_with(writes, &PackCache::default(), |writes| self.engine.apply(writes))
    }

    fn apply_unlogged(&self, writes: &[Write<'_>]) -> Result<(), Error> {
        self.apply_with(writes, &PackCache::default(), |writes| self.engine.apply_unlogged(writes))
    }

    fn scan(
        &self,
        bucket: BucketId,
        range: RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: &mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool,
    ) -> Result<(), Error> {
        if bucket != self.bucket {
            return self.engine.scan(bucket, range, after, with);
        }
        let _no_move = lock_shared(&self.moving);
        Unpacker::new(bucket, range, after, with).run(self.inner(), Some(self))
    }

    fn sync(&self) -> Result<(), Error> {
        self.engine.sync()
    }

    fn sync_marked(&self) -> Result<(), Error> {
        self.engine.sync_marked()
    }

    fn make_durable(&self) -> Result<(), Error> {
        self.engine.make_durable()
    }

    fn unsynced_bytes(&self) -> u64 {
        self.engine.unsynced_bytes()
    }

    fn torn_tails(&self) -> u64 {
        self.engine.torn_tails()
    }

    fn last_torn_tail_spares(&self, bucket: BucketId) -> bool {
        self.engine.last_torn_tail_spares(bucket)
    }

    fn room(&self, growth: u64) -> Room {
        self.engine.room(growth)
    }

    fn room_for_copy(&self, growth: u64) -> Room {
        self.engine.room_for_copy(growth)
    }

    fn batches(&self) -> Option<u64> {
        self.engine.batches()
    }

    fn space(&self) -> Space {
        self.engine.space()
    }

    fn check_room(&self) -> Result<bool, Error> {
        self.engine.check_room()
    }

    fn probe(&self) -> bool {
        self.engine.probe()
    }

    fn has_damaged_table(&self) -> bool {
        self.engine.has_damaged_table()
    }

    fn find_unreadable(&self) -> Result<Option<Unreadable>, Error> {
        self.engine.find_unreadable()
    }

    fn drop_unreadable(&self, part: &Unreadable) -> Result<(), Error> {
        self.engine.drop_unreadable(part)
    }
}

#[cfg(test)]
mod tests;
