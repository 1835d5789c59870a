//! The summaries of keys in a quorum bucket, in memory.
//!
//! The first request for a summary reads all cells of its key, one piece under each lock. After that, each change of a record also
//! changes the summary, until other keys need the memory. The summary of a small key is dropped after its request.
//!
//! Invariant: a summary has exactly the cells up to the last one that it has read. If the header shows no living cells, it has none:
//! each acknowledged cell is dead, or a quorum has another header.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use slipring_model::limits::{SCAN_PIECE_BYTES, SCAN_PIECE_RECORDS};
use slipring_model::{Error, ErrorKind, Position, record_name};
use slipring_service::keyspace::{Indexer, Slice, Summary};
use slipring_service::{Cell, Content};
use slipring_storage::{Write, memory_of_process};

use super::{Bucket, Partition, decode};
use crate::failure::stored;

/// The summaries of all buckets have at most this share of the node's memory, and at most so many bytes.
const MEMORY_SHARE: u64 = 8;
const BYTES_MAX: u64 = 1 << 30;
/// A key with fewer cells is read again for each request.
const SMALL_CELLS: usize = 32;

/// The memory of all summaries of a bucket.
#[derive(Default)]
pub(super) struct Budget {
    bytes: Arc<AtomicUsize>,
    /// The partition that gives up summaries next.
    hand: AtomicUsize,
}

/// The summaries of one partition, by the names of their headers.
#[derive(Default)]
pub(super) struct Summaries(BTreeMap<Bytes, Kept>);

struct Kept {
    summary: Summary,
    /// The last record that was read. `None` after all of them.
    read: Option<(Position, Bytes)>,
    cells_read: usize,
    has_no_cells: bool,
    /// Whether a request has used it since the hand has passed.
    is_used: bool,
    bytes: usize,
    total: Arc<AtomicUsize>,
}

/// A replica's copy of a key, for a comparison with another one.
pub enum Compared {
    /// The copies are equal.
    Equal,
    /// They differ, and this one has these slices.
    Slices(BTreeMap<u16, Slice>),
}

impl Kept {
    /// Updates the index and the budget after changes.
    fn flush(&mut self, header: &[u8]) -> Result<(), Error> {
        self.summary.flush()?;
        let bytes = header.len() + self.summary.bytes();
        self.total.fetch_add(bytes, Ordering::Relaxed);
        self.total.fetch_sub(std::mem::replace(&mut self.bytes, bytes), Ordering::Relaxed);
        if bytes <= bytes_max() {
            return Ok(());
        }
        let message = format!(
            "counts, ranks, ranges and scripts need the key in memory, and it has more than {} MiB; nothing was done: divide the \
             key, or use a strong bucket",
            bytes_max() >> 20
        );
        Err(Error::new(ErrorKind::Invalid, message))
    }

    fn note(&mut self, Write { at, record }: &Write<'_>, before: Option<&[u8]>) -> Result<bool, Error> {
        let (header, Some(subkey)) = record_name::split(at.key) else {
            let header = decode(*record)?;
            return Ok(self.summary.holds_under(&header) && has_no_cells(&header) == self.has_no_cells);
        };
        if self.has_no_cells {
            return Ok(true);
        }
        if self.read.as_ref().is_none_or(|(position, name)| (at.position, at.key) <= (*position, name)) {
            let length = |record: Option<&[u8]>| record.map_or(0, <[u8]>::len);
            self.summary.note(
                at.position,
                subkey,
                [(decode(before)?, length(before)), (decode(*record)?, length(*record))],
            );
        }
        self.flush(header).map(|()| true)
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Summaries {
    /// The summary of a key, if it has all cells.
    pub(super) fn whole(&self, header: &[u8]) -> Option<&Summary> {
        self.0.get(header).filter(|kept| kept.read.is_none()).map(|kept| &kept.summary)
    }

    /// Drops the summary of a key if it is cheap to build.
    pub(super) fn release(&mut self, header: &[u8]) {
        let is_small = |kept: &Kept| {
            kept.read.is_none() && kept.cells_read < SMALL_CELLS && kept.bytes < SCAN_PIECE_BYTES / 16
        };
        if self.0.get(header).is_some_and(is_small) {
            self.0.remove(header);
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Bucket {
    /// Brings a write into the summary of its key. This comes before the write, because it needs the old record.
    #[inline]
    pub(super) fn note_in_summary(&self, partition: &mut Partition, write: &Write<'_>) {
        if !partition.summaries.0.is_empty() {
            self.note_in(&mut partition.summaries, write);
        }
    }

    fn note_in(&self, summaries: &mut Summaries, write: &Write<'_>) {
        let (header, _) = record_name::split(write.at.key);
        let Some(kept) = summaries.0.get_mut(header) else { return };
        let mut holds = false;
        let read = self.engine.read(write.at, &mut |before| holds = kept.note(write, before) == Ok(true));
        if !holds || read.is_err() {
            summaries.0.remove(header);
        }
    }

    /// Reads the next piece of a key into its summary. Returns whether the summary has all cells.
    pub(super) fn summarize(
        &self,
        partition: &mut Partition,
        header: &Bytes,
        indexer: Option<Indexer>,
    ) -> Result<bool, Error> {
        let (summaries, position) = (&mut partition.summaries.0, Position::of(header));
        if summaries.get(header).is_none_or(|kept| indexer.is_some() && kept.summary.index().is_none()) {
            let record = self.cell(position, header)?;
            let cell = self.noting(position, header, decode(record.as_deref()))?;
            let (summary, has_no_cells) = (Summary::new(&cell, indexer), has_no_cells(&cell));
            let read = (!has_no_cells).then(|| (*position.of_cells().start(), Bytes::new()));
            let total = Arc::clone(&self.summaries.bytes);
            let kept = Kept { summary, read, cells_read: 0, has_no_cells, is_used: true, bytes: 0, total };
            summaries.insert(Bytes::copy_from_slice(header), kept);
        }
        let kept = summaries.get_mut(header).expect("it was just inserted");
        kept.is_used = true;
        let is_whole = self.read_piece(header, kept).map(|()| kept.read.is_none());
        is_whole.inspect_err(|_| drop(summaries.remove(header)))
    }

    fn read_piece(&self, header: &Bytes, kept: &mut Kept) -> Result<(), Error> {
        let Some((position, name)) = kept.read.take() else { return Ok(()) };
        let (mut records, mut bytes, mut is_damaged) = (0, 0, false);
        let visit = &mut |at, name: &[u8], record: Option<&[u8]>| {
            // Other keys can be at these positions, too.
            if let (of, Some(subkey)) = record_name::split(name)
                && of == header
            {
                let (length, cell) = (record.map_or(0, <[u8]>::len), self.decode(at, name, record));
                is_damaged |= cell.is_none();
                kept.summary.note(at, subkey, [Default::default(), (cell.unwrap_or_default(), length)]);
                (kept.cells_read, bytes) = (kept.cells_read + 1, bytes + name.len() + length);
            }
            records += 1;
            let is_full = records >= SCAN_PIECE_RECORDS || bytes >= SCAN_PIECE_BYTES;
            kept.read = is_full.then(|| (at, Bytes::copy_from_slice(name)));
            !is_full
        };
        self.engine.scan(self.id, position.of_cells(), Some((position, &name)), visit).map_err(stored)?;
        if is_damaged {
            return Err(Error::new(
                ErrorKind::Corrupt,
                "a cell of the key is damaged; another replica has it",
            ));
        }
        kept.flush(header)
    }

    /// The digest of this copy of a key. `None` if more of its cells must be read first: call again.
    ///
    /// With an indexer, the summary can also answer requests.
    ///
    /// # Errors
    /// A cell is damaged, or the key does not fit into memory.
    pub fn digest_of_key(&self, header: &Bytes, indexer: Option<Indexer>) -> Result<Option<u64>, Error> {
        self.make_room_for_summaries();
        let mut partition = self.enter(Position::of(header))?;
        self.summarize(&mut partition, header, indexer)?;
        let Some(summary) = partition.summaries.whole(header) else { return Ok(None) };
        Ok(Some(summary.digest(&decode(self.cell(Position::of(header), header)?.as_deref())?)))
    }

    /// Compares this copy of a key with one that has a digest. Otherwise as [`Bucket::digest_of_key`].
    ///
    /// # Errors
    /// As [`Bucket::digest_of_key`].
    pub fn compare_key(
        &self,
        header: &Bytes,
        digest: Option<u64>,
        indexer: Option<Indexer>,
    ) -> Result<Option<Compared>, Error> {
        self.make_room_for_summaries();
        let mut partition = self.enter(Position::of(header))?;
        self.summarize(&mut partition, header, indexer)?;
        let Some(summary) = partition.summaries.whole(header) else { return Ok(None) };
        let record = self.cell(Position::of(header), header)?;
        let cell = decode(record.as_deref())?;
        let is_equal = Some(summary.digest(&cell)) == digest;
        let compared = if is_equal { Compared::Equal } else { Compared::Slices(summary.slices(&cell)) };
        if indexer.is_none() {
            partition.summaries.release(header);
        }
        Ok(Some(compared))
    }

    /// Drops summaries that were not used lately, by the CLOCK algorithm. The caller holds no partition.
    pub(super) fn make_room_for_summaries(&self) {
        self.shrink_summaries(bytes_max());
    }

    /// Drops summaries until those of all buckets together are within the limit. The buckets that come first lose theirs first.
    ///
    /// Returns whether they were over the limit.
    pub fn share_room_for_summaries<'b>(buckets: impl Iterator<Item = &'b Self> + Clone) -> bool {
        let bytes = |bucket: &Self| bucket.summaries.bytes.load(Ordering::Relaxed);
        let mut excess = buckets.clone().map(bytes).sum::<usize>().saturating_sub(bytes_max());
        let was_over = excess > 0;
        for bucket in buckets {
            if excess == 0 {
                break;
            }
            let before = bytes(bucket);
            bucket.shrink_summaries(before.saturating_sub(excess));
            excess = excess.saturating_sub(before.saturating_sub(bytes(bucket)));
        }
        was_over
    }

    fn shrink_summaries(&self, limit: usize) {
        let is_full = || self.summaries.bytes.load(Ordering::Relaxed) > limit;
        for _ in (0..2 * self.partitions.len()).take_while(|_| is_full()) {
            let next = self.summaries.hand.fetch_add(1, Ordering::Relaxed) % self.partitions.len();
            if let Some(mut partition) = self.partitions.get(next).and_then(|partition| partition.try_lock())
            {
                partition.summaries.0.retain(|_, kept| std::mem::take(&mut kept.is_used));
            }
        }
    }
}

/// Whether the key of a header has had no cells, or is deleted. An expiry is no proof, because another replica may have a later one.
fn has_no_cells(header: &Cell<'_>) -> bool {
    header.cleared().is_none()
        || header.siblings.iter().all(|sibling| matches!(sibling.content, Content::Tombstone))
            && !header.is_emptied()
}

fn bytes_max() -> usize {
    memory_of_process().map_or(BYTES_MAX, |bytes| BYTES_MAX.min(bytes / MEMORY_SHARE)) as usize
}
