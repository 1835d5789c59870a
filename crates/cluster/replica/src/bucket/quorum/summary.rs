//! The summaries of keys in a quorum bucket. The summary of a small key is dropped after its request.
//!
//! If the header shows no living cells, the summary has none: each acknowledged cell is dead, or a quorum has another header.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::limits::SCAN_PIECE_BYTES;
use slipring_model::{Error, ErrorKind, Position};
use slipring_service::keyspace::{Indexer, Slice, Summary};
use slipring_service::{Cell, Content};
use slipring_storage::{Write, memory_of_process};

use crate::bucket::records::indexes::{Indexes, KeyIndex};
use crate::bucket::{Partition, QuorumReplica, RecordStore, decode};
use crate::failure::stored;

/// The summaries of all buckets take at most the node's memory divided by this.
const MEMORY_SHARE: u64 = 8;
/// The most bytes that the summaries of all buckets take.
const BYTES_MAX: u64 = 1 << 30;
/// A key with fewer cells is read again for each request.
const SMALL_CELLS: usize = 32;

pub(crate) struct KeySummary {
    summary: Summary,
    cells_read: usize,
    has_no_cells: bool,
}

/// A replica's copy of a key, for a comparison with another one.
pub enum Compared {
    /// The copies are equal.
    Equal,
    /// They differ, and this one has these slices.
    Slices(BTreeMap<u16, Slice>),
}

impl KeyIndex for KeySummary {
    // Each request reads one piece before it waits for its turn, so many clients exceed the limit by that much each.
    const PIECE_BYTES: usize = SCAN_PIECE_BYTES / 8;

    fn needs_cells(&self) -> bool {
        !self.has_no_cells
    }

    fn holds_under(&self, header: &Cell<'_>) -> bool {
        self.summary.holds_under(header) && has_no_cells(header) == self.has_no_cells
    }

    fn load(
        &mut self,
        at: Position,
        subkey: &[u8],
        cell: Option<Cell<'_>>,
        bytes: usize,
    ) -> Result<(), Error> {
        let message = "a cell of the key is damaged; another replica has it";
        let cell = cell.ok_or_else(|| Error::new(ErrorKind::Corrupt, message))?;
        self.summary.note(at, subkey, [Default::default(), (cell, bytes)]);
        self.cells_read += 1;
        Ok(())
    }

    fn change(&mut self, bucket: &RecordStore, subkey: &[u8], write: &Write<'_>) -> Result<(), Error> {
        let length = |record: Option<&[u8]>| record.map_or(0, <[u8]>::len);
        let mut note = |before: Option<&[u8]>| {
            let cells = [(decode(before)?, length(before)), (decode(write.record)?, length(write.record))];
            self.summary.note(write.at.position, subkey, cells);
            Ok(())
        };
        let mut noted = Ok(());
        bucket.engine.read(write.at, &mut |before| noted = note(before)).map_err(stored)?;
        noted
    }

    fn settle(&mut self, header: &[u8]) -> Result<usize, Error> {
        self.summary.flush()?;
        let bytes = header.len() + self.summary.bytes();
        if bytes <= bytes_max() {
            return Ok(bytes);
        }
        let message = format!(
            "counts, ranks, ranges and scripts need the key in memory, and it has more than {} MiB; nothing was done: divide the \
             key, or run `slipring bucket convert NAME --preset strong`",
            bytes_max() >> 20
        );
        Err(Error::new(ErrorKind::Invalid, message))
    }
}

impl Indexes<KeySummary> {
    /// The summary of a key, if it has all cells.
    pub(in crate::bucket) fn whole(&self, header: &[u8]) -> Option<&Summary> {
        self.complete(header).map(|key| &key.summary)
    }

    /// Drops the summary of a key if it is cheap to build.
    pub(in crate::bucket) fn release(&mut self, header: &[u8]) {
        if let Some(key) = self.complete(header)
            && key.cells_read < SMALL_CELLS
            && key.summary.bytes() < SCAN_PIECE_BYTES / 16
        {
            self.0.remove(header);
        }
    }
}

impl QuorumReplica {
    /// Reads the next piece of a key into its summary. Returns whether the summary has all cells.
    pub(in crate::bucket) fn summarize(
        &self,
        partition: &mut Partition,
        header: &[u8],
        indexer: Option<Indexer>,
    ) -> Result<bool, Error> {
        let summaries = &mut partition.quorum.summaries;
        if indexer.is_some() && summaries.0.get(header).is_some_and(|key| key.index.summary.index().is_none())
        {
            summaries.0.remove(header);
        }
        summaries.advance(self, &self.hooks.summaries, header, |cell| KeySummary {
            summary: Summary::new(cell, indexer),
            cells_read: 0,
            has_no_cells: has_no_cells(cell),
        })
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
        let Some(summary) = partition.quorum.summaries.whole(header) else { return Ok(None) };
        Ok(Some(summary.digest(&decode(self.cell(Position::of(header), header)?.as_deref())?)))
    }

    /// Compares this copy of a key with one that has a digest. Otherwise as [`QuorumReplica::digest_of_key`].
    ///
    /// # Errors
    /// As [`QuorumReplica::digest_of_key`].
    pub fn compare_key(
        &self,
        header: &Bytes,
        digest: Option<u64>,
        indexer: Option<Indexer>,
    ) -> Result<Option<Compared>, Error> {
        self.make_room_for_summaries();
        let mut partition = self.enter(Position::of(header))?;
        self.summarize(&mut partition, header, indexer)?;
        let Some(summary) = partition.quorum.summaries.whole(header) else { return Ok(None) };
        let record = self.cell(Position::of(header), header)?;
        let cell = decode(record.as_deref())?;
        let is_equal = Some(summary.digest(&cell)) == digest;
        let compared = if is_equal { Compared::Equal } else { Compared::Slices(summary.slices(&cell)) };
        if indexer.is_none() {
            partition.quorum.summaries.release(header);
        }
        Ok(Some(compared))
    }

    /// Drops summaries that were not used lately, except in locked partitions.
    pub(in crate::bucket) fn make_room_for_summaries(&self) {
        if !self.hooks.summaries.is_empty() {
            self.shrink_summaries(bytes_max());
        }
    }

    /// Drops summaries until those of all buckets together are within the limit. The buckets that come first lose theirs first.
    ///
    /// Returns whether they were over the limit.
    pub fn share_room_for_summaries<'b>(buckets: impl Iterator<Item = &'b Self> + Clone) -> bool {
        let bytes = |bucket: &Self| bucket.hooks.summaries.weight();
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
        let is_full = || self.hooks.summaries.weight() > limit;
        self.hooks.summaries.sweep(self, &is_full, &mut |partition| {
            if let Some(mut partition) = partition.try_lock() {
                partition.quorum.summaries.evict(|_| true);
            }
        });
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
