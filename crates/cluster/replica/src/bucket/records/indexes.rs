//! Indexes of the cells of single keys, in memory: the summary of a collection, or the order that a service defines.
//!
//! The first request for an index reads all cells of its key, one piece under each lock of the partition. After that, each change of
//! a record also changes the index, until other keys need the memory.
//!
//! Invariant: an index has exactly the cells up to its cursor.

mod order;
mod places;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::limits::{SCAN_PIECE_BYTES, SCAN_PIECE_RECORDS};
use slipring_model::{Error, Position, record_name};
use slipring_service::Cell;
use slipring_storage::{PackCache, Write};

use crate::bucket::{Partition, RecordStore, decode};
use crate::failure::stored;
pub(crate) use order::Order;
pub use order::first_of;

/// The content of an index. An error drops it.
pub(crate) trait KeyIndex {
    /// The bytes at which a piece of the key ends.
    const PIECE_BYTES: usize = SCAN_PIECE_BYTES;

    /// Whether the index needs the stored cells of its key.
    fn needs_cells(&self) -> bool {
        true
    }

    /// Whether the index is still valid under a new header.
    fn holds_under(&self, header: &Cell<'_>) -> bool;

    /// Adds a stored cell with the length of its record. `None` is a damaged cell.
    fn load(
        &mut self,
        at: Position,
        subkey: &[u8],
        cell: Option<Cell<'_>>,
        bytes: usize,
    ) -> Result<(), Error>;

    /// Applies a write that the engine does not have yet.
    fn change(&mut self, bucket: &RecordStore, subkey: &[u8], write: &Write<'_>) -> Result<(), Error>;

    /// Completes some changes. Returns the weight of the index in the unit of its limit, or fails if it exceeds that limit alone.
    fn settle(&mut self, header: &[u8]) -> Result<usize, Error>;
}

/// The size of all indexes of one type in a bucket.
#[derive(Default)]
pub(crate) struct Usage {
    weight: AtomicUsize,
    keys: AtomicUsize,
    /// The partition that gives up indexes next.
    hand: AtomicUsize,
}

/// The indexes of one type in a partition, by the names of their headers.
pub(crate) struct Indexes<I>(pub(crate) BTreeMap<Bytes, Box<Cached<I>>>);

pub(crate) struct Cached<I> {
    pub(crate) index: I,
    /// The last record that was read. `None` after all of them.
    cursor: Option<(Position, Bytes)>,
    /// Whether a request has used it since the hand has passed.
    is_used: bool,
    weight: usize,
    usage: Arc<Usage>,
}

impl Usage {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.load(Relaxed) == 0
    }

    pub(crate) fn weight(&self) -> usize {
        self.weight.load(Relaxed)
    }

    /// Shows `evict` the partitions in turn while the indexes are too large, by the CLOCK algorithm.
    pub(crate) fn sweep(
        &self,
        bucket: &RecordStore,
        is_full: &dyn Fn() -> bool,
        evict: &mut dyn FnMut(&Mutex<Partition>),
    ) {
        let count = bucket.partitions.len();
        // The first lap may only clear the marks of use.
        for _ in (0..2 * count).take_while(|_| is_full()) {
            if let Some(partition) = bucket.partitions.get(self.hand.fetch_add(1, Relaxed) % count) {
                evict(partition);
            }
        }
    }
}

impl<I> Default for Indexes<I> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<I: KeyIndex> Indexes<I> {
    /// The index of a key, if it has all cells.
    pub(crate) fn complete(&self, header: &[u8]) -> Option<&I> {
        self.0.get(header).filter(|cached| cached.cursor.is_none()).map(|cached| &cached.index)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Reads the next piece of a key into its index, which `new` creates from the header. Returns whether it has all cells.
    pub(crate) fn advance(
        &mut self,
        bucket: &RecordStore,
        usage: &Arc<Usage>,
        header: &[u8],
        new: impl FnOnce(&Cell<'_>) -> I,
    ) -> Result<bool, Error> {
        if !self.0.contains_key(header) {
            let position = Position::of(header);
            let index = new(&bucket.decode_named(header, bucket.cell(position, header)?.as_deref())?);
            let cursor = index.needs_cells().then(|| (*position.of_cells().start(), Bytes::new()));
            usage.keys.fetch_add(1, Relaxed);
            let cached = Cached { index, cursor, is_used: true, weight: 0, usage: Arc::clone(usage) };
            self.0.insert(Bytes::copy_from_slice(header), Box::new(cached));
        }
        let cached = self.0.get_mut(header).expect("it was just inserted");
        cached.is_used = true;
        let is_complete = cached.read_piece(bucket, header).map(|()| cached.cursor.is_none());
        is_complete.inspect_err(|_| _ = self.0.remove(header))
    }

    /// Brings a write into the index of its key, or drops the index.
    fn note(&mut self, bucket: &RecordStore, write: &Write<'_>) {
        let (header, subkey) = record_name::split(write.at.key);
        let Some(cached) = self.0.get_mut(header) else { return };
        let is_behind_cursor =
            cached.cursor.as_ref().is_some_and(|(at, name)| (write.at.position, write.at.key) > (*at, name));
        let is_valid = match subkey {
            None => decode(write.record).is_ok_and(|header| cached.index.holds_under(&header)),
            Some(_) if is_behind_cursor || !cached.index.needs_cells() => true,
            Some(subkey) => {
                cached.index.change(bucket, subkey, write).is_ok() && cached.settle(header).is_ok()
            }
        };
        if !is_valid {
            self.0.remove(header);
        }
    }

    /// Drops the indexes that were not used since the last call, as far as `must_go` agrees.
    pub(crate) fn evict(&mut self, must_go: impl Fn(&[u8]) -> bool) {
        self.0.retain(|header, cached| std::mem::take(&mut cached.is_used) || !must_go(header));
    }
}

impl<I: KeyIndex> Cached<I> {
    fn read_piece(&mut self, bucket: &RecordStore, header: &[u8]) -> Result<(), Error> {
        let Some((position, name)) = self.cursor.take() else { return Ok(()) };
        if name.is_empty()
            && position == *position.of_cells().start()
            && self.read_pack(bucket, position, header)?
        {
            return self.settle(header);
        }
        let mut records = 0;
        let mut bytes = 0;
        let mut failure = None;
        let visit = &mut |at, name: &[u8], record: Option<&[u8]>| {
            // Other keys can be at these positions, too.
            if let (of, Some(subkey)) = record_name::split(name)
                && of == header
            {
                let length = record.map_or(0, <[u8]>::len);
                if let Err(error) = self.index.load(at, subkey, bucket.decode(at, name, record), length) {
                    failure = Some(error);
                }
                bytes += name.len() + length;
            }
            records += 1;
            let is_full = records >= SCAN_PIECE_RECORDS || bytes >= I::PIECE_BYTES;
            self.cursor = is_full.then(|| (at, Bytes::copy_from_slice(name)));
            !is_full
        };
        bucket.engine.scan(bucket.id, position.of_cells(), Some((position, &name)), visit).map_err(stored)?;
        failure.map_or_else(|| self.settle(header), Err)
    }

    /// Reads a small key by one lookup, because a scan must ask every table on the disk. Returns whether that was possible.
    fn read_pack(&mut self, bucket: &RecordStore, position: Position, header: &[u8]) -> Result<bool, Error> {
        let Some(packed) = &bucket.hooks.packed else { return Ok(false) };
        let mut packs = PackCache::default();
        packs.load(packed, bucket.at(Position::of(header), header)).map_err(stored)?;
        let Some(members) = packs.all_members() else { return Ok(false) };
        let mut loaded = Ok(true);
        for (subkey, record) in members {
            let at = position.of_cell(subkey);
            let cell = Cell::decode(record)
                .inspect_err(|_| bucket.note_damage(at, &record_name::of_cell(header, subkey)));
            loaded = self.index.load(at, subkey, cell.ok(), record.len()).and(loaded);
        }
        loaded
    }

    fn settle(&mut self, header: &[u8]) -> Result<(), Error> {
        let weight = self.index.settle(header)?;
        self.usage.weight.fetch_add(weight, Relaxed);
        self.usage.weight.fetch_sub(std::mem::replace(&mut self.weight, weight), Relaxed);
        Ok(())
    }
}

impl<I> Drop for Cached<I> {
    fn drop(&mut self) {
        self.usage.weight.fetch_sub(self.weight, Relaxed);
        self.usage.keys.fetch_sub(1, Relaxed);
    }
}

impl Partition {
    /// Drops all indexes, because the records have changed in another way.
    pub(crate) fn drop_indexes(&mut self) {
        self.quorum.summaries.clear();
        self.orders.clear();
    }
}

impl RecordStore {
    /// Brings a write into the indexes of its key. This comes before the write, because a summary needs the old record.
    #[inline]
    pub(in crate::bucket) fn note_in_indexes(&self, partition: &mut Partition, write: &Write<'_>) {
        if !partition.quorum.summaries.0.is_empty() {
            partition.quorum.summaries.note(self, write);
        }
        if !partition.orders.0.is_empty() {
            self.note_in_order(partition, write);
        }
    }
}
