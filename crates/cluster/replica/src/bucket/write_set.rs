//! The changed records that are stored together, in the order of their changes.
//!
//! A quorum bucket passes a write set to its engine, under the locks of the partitions. In a strong bucket it becomes an entry of
//! the Raft log, so its buffer already has the format of [`changes`](super::changes), and each change also enters the shard's table.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::Position;
use slipring_service::keyspace::Table;
use slipring_service::keyspace::table::{RowId, Version};
use slipring_storage::PackCache;
use slipring_tasks::lock;

use super::changes::{BLANK, Changed, Form};
use super::records::live::{Counts, Difference, Effect};

/// The cache of a write that has read no pack. All such writes share it, so that none builds and drops its own.
pub(super) static NO_PACKS: LazyLock<PackCache> = LazyLock::new(PackCache::default);

/// A write set that is used again keeps a buffer of up to this size.
const BYTES_KEPT: usize = 32 * 1024;
/// The next entry gets room for the last one, up to this size. A growing buffer would copy each byte twice.
const RESERVED_BYTES_MAX: usize = 1024 * 1024;

/// The changes. One buffer contains all names and records.
#[derive(Default)]
pub(crate) struct WriteSet {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// Empty in a log entry, whose bytes contain the effects.
    effects: Vec<Effect>,
    log: Option<LogEntry>,
    /// The length of the last log entry that was too large to leave its buffer.
    last_bytes: usize,
    /// The packs that its transactions have read. They are valid while their partitions stay locked.
    pub(super) packs: PackCache,
}

/// The place of one change in the buffer.
struct Entry {
    position: Position,
    name: Range<usize>,
    record: Option<Range<usize>>,
}

/// What a write set has in addition if it becomes an entry of a log.
struct LogEntry {
    /// It finds the changes by their names.
    table: Arc<Mutex<Table>>,
    links: Vec<Link>,
    growth: i64,
    /// The growth of the records before `counted_until`, which a count of the shard has passed.
    counted_growth: i64,
    counted_until: Position,
    /// Whether a change has left no value. A rollback does not clear it.
    has_removals: bool,
}

struct Link {
    offset: usize,
    row: RowId,
}

/// The latest change of a record in a log entry.
pub(super) struct Logged<'w> {
    /// The first byte of the change in the entry.
    pub(super) offset: usize,
    pub(super) record: Option<&'w [u8]>,
}

/// A size to which a write set can return.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    pub(super) changes: usize,
    pub(super) bytes: usize,
    /// In a log entry: the bytes that the records of the shard gain.
    pub(super) growth: i64,
    pub(super) counted_growth: i64,
}

impl LogEntry {
    #[inline]
    fn grow(&mut self, position: Position, bytes: i64) {
        self.growth += bytes;
        if position < self.counted_until {
            self.counted_growth += bytes;
        }
    }
}

impl WriteSet {
    /// Makes room for `count` usual changes, so that the buffers do not grow with each of them.
    pub(super) fn reserve(&mut self, count: usize) {
        self.bytes.reserve((count * 160).max(std::mem::take(&mut self.last_bytes)));
        self.entries.reserve(count);
        match &mut self.log {
            Some(log) => log.links.reserve(count),
            None => self.effects.reserve(count),
        }
    }

    /// An empty entry of a Raft log, which is the open entry of this table.
    pub(super) fn for_log(table: Arc<Mutex<Table>>) -> Self {
        let log = LogEntry {
            table,
            links: Vec::new(),
            growth: 0,
            counted_growth: 0,
            counted_until: Position::default(),
            has_removals: false,
        };
        Self { log: Some(log), ..Self::default() }
    }

    /// The table of a log entry.
    #[inline]
    pub(super) fn table(&self) -> Option<&Arc<Mutex<Table>>> {
        self.log.as_ref().map(|log| &log.table)
    }

    pub(super) fn is_for_log(&self) -> bool {
        self.log.is_some()
    }

    /// Replaces a record with another one. `None` removes it.
    pub(super) fn add_record(
        &mut self,
        position: Position,
        name: &[u8],
        difference: &Difference,
        record: Option<&[u8]>,
    ) {
        let Difference { before, was, is, .. } = *difference;
        let Some(log) = &mut self.log else { return self.add(position, name, record, Effect { was, is }) };
        let size = |bytes: usize| if bytes == 0 { 0 } else { (name.len() + bytes) as i64 };
        log.grow(position, size(record.map_or(0, <[u8]>::len)) - size(before));
        log.has_removals |= !is.is_live;
        let row = lock(&log.table).put(position, name, Version::Open(self.entries.len()));
        log.links.push(Link { offset: self.bytes.len(), row });
        let name = Changed { name, record, was, is, form: Form::Whole }.encode(&mut self.bytes);
        let record = record.map(|record| self.bytes.len() - record.len()..self.bytes.len());
        self.entries.push(Entry { position, name, record });
    }

    /// Adds growth that the changes do not show, such as that of a page.
    #[inline]
    pub(super) fn grow(&mut self, position: Position, bytes: i64) {
        if let Some(log) = &mut self.log {
            log.grow(position, bytes);
        }
    }

    /// Counts the growth before a position apart.
    pub(super) fn count_until(&mut self, position: Position) {
        if let Some(log) = &mut self.log {
            log.counted_until = position;
        }
    }

    /// Removes a record that has these counts.
    pub(super) fn remove(&mut self, position: Position, name: &[u8], was: Counts) {
        self.add(position, name, None, Effect { was, is: Counts::default() });
    }

    /// Replaces or removes a record of a quorum bucket, with any effect.
    #[inline(always)]
    pub(super) fn add(&mut self, position: Position, name: &[u8], record: Option<&[u8]>, effect: Effect) {
        let name = append(&mut self.bytes, name);
        let record = record.map(|record| append(&mut self.bytes, record));
        self.entries.push(Entry { position, name, record });
        self.effects.push(effect);
    }

    /// Uses up a revision of the shard.
    pub(super) fn add_blank(&mut self) {
        self.bytes.push(BLANK);
    }

    /// Puts the last change in front of all others since a mark.
    pub(super) fn move_last_to(&mut self, mark: Mark) {
        assert!(!self.is_for_log(), "the order of a log entry decides its revisions");
        if let (Some(entry), Some(effect)) = (self.entries.pop(), self.effects.pop()) {
            self.entries.insert(mark.changes, entry);
            self.effects.insert(mark.changes, effect);
        }
    }

    /// The latest change of a header, if this is a log entry.
    pub(super) fn logged(&self, position: Position, name: &[u8]) -> Option<Logged<'_>> {
        let log = self.log.as_ref().filter(|_| !self.is_empty())?;
        let (&Version::Open(number), _) = lock(&log.table).newest(position, name)? else { return None };
        Some(Logged { offset: log.links.get(number)?.offset, record: self.record(number) })
    }

    /// The record that the change with this number leaves.
    #[inline]
    pub(super) fn record(&self, number: usize) -> Option<&[u8]> {
        self.parts(self.entries.get(number).expect("a table names only changes of its open entry")).2
    }

    #[inline]
    pub(super) fn mark(&self) -> Mark {
        let (growth, counted_growth) =
            self.log.as_ref().map_or((0, 0), |log| (log.growth, log.counted_growth));
        Mark { changes: self.len(), bytes: self.bytes(), growth, counted_growth }
    }

    /// Drops the changes since a mark.
    pub(super) fn truncate(&mut self, mark: Mark) {
        if let Some(log) = &mut self.log {
            log.growth = mark.growth;
            log.counted_growth = mark.counted_growth;
            let mut table = lock(&log.table);
            for link in log.links.drain(mark.changes..).rev() {
                table.revert_put(link.row);
            }
        }
        self.bytes.truncate(mark.bytes);
        self.entries.truncate(mark.changes);
        self.effects.truncate(mark.changes);
    }

    /// The effect of each change.
    pub(super) fn effects(&self) -> &[Effect] {
        &self.effects
    }

    /// Whether a record at this position changes.
    pub(super) fn has(&self, position: Position) -> bool {
        self.entries.iter().any(|entry| entry.position == position)
    }

    /// Whether a record in the slot of this position changes.
    pub(super) fn has_slot_of(&self, position: Position) -> bool {
        self.entries.iter().any(|entry| entry.position.slot() == position.slot())
    }

    /// The length of the buffer.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether a change of a log entry may end a value.
    pub(super) fn has_removals(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.has_removals)
    }

    /// Takes the bytes of a log entry. [`WriteSet::begin_next`] must follow.
    pub(super) fn take_bytes(&mut self) -> Bytes {
        let length = self.bytes.len();
        let is_kept = self.bytes.capacity() <= BYTES_KEPT;
        // The entry stays in memory for a while, and the budget counts only its length.
        let bytes = match is_kept || self.bytes.capacity() > 2 * length {
            true => self.bytes.as_slice().to_vec(),
            false => std::mem::take(&mut self.bytes),
        };
        self.bytes.clear();
        if !is_kept {
            self.bytes = Vec::new();
            self.last_bytes = length.min(RESERVED_BYTES_MAX);
        }
        bytes.into()
    }

    /// The position of each change.
    pub(super) fn positions(&self) -> impl Iterator<Item = Position> {
        self.entries.iter().map(|entry| entry.position)
    }

    /// Lets the rows of a log entry share the `bytes` that were taken from it.
    pub(super) fn close_rows(&self, table: &mut Table, bytes: &Bytes) {
        let links = self.log.iter().flat_map(|log| &log.links);
        for (number, (link, entry)) in links.zip(&self.entries).enumerate() {
            table.close(link.row, number, || entry.record.clone().map(|record| bytes.slice(record)));
        }
    }

    /// Forgets the changes of a log entry whose bytes were taken.
    pub(super) fn begin_next(&mut self) {
        let log = self.log.as_mut().expect("only a log entry is used again");
        log.links.clear();
        log.growth = 0;
        log.counted_growth = 0;
        log.counted_until = Position::default();
        log.has_removals = false;
        self.entries.clear();
        if self.last_bytes > 0 {
            log.links = Vec::new();
            self.entries = Vec::new();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// All names with their new records.
    pub(super) fn records(&self) -> impl Iterator<Item = (Position, &[u8], Option<&[u8]>)> {
        self.since(Mark::default())
    }

    /// The names and records of the changes since a mark.
    pub(super) fn since(&self, mark: Mark) -> impl Iterator<Item = (Position, &[u8], Option<&[u8]>)> + Clone {
        self.entries.split_at(mark.changes).1.iter().map(|entry| self.parts(entry))
    }

    #[inline]
    fn parts(&self, entry: &Entry) -> (Position, &[u8], Option<&[u8]>) {
        let bytes = |range: &Range<usize>| self.bytes.get(range.clone()).unwrap_or_default();
        (entry.position, bytes(&entry.name), entry.record.as_ref().map(bytes))
    }
}

/// Appends bytes to a buffer, and returns their place.
#[inline(always)]
pub(super) fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Range<usize> {
    let start = buffer.len();
    buffer.extend_from_slice(bytes);
    start..buffer.len()
}

#[cfg(test)]
mod tests {
    use super::super::changes;
    use super::*;

    #[test]
    fn log_entry_shows_the_latest_changes_after_any_rollback() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut writes = WriteSet::for_log(Arc::default());
        let mut model: Vec<(Mark, u8, Option<Vec<u8>>)> = Vec::new();
        // Three names share each position.
        let position = |name: u8| Position(u64::from(name / 3));
        for _ in 0..2_000 {
            let name = rng.u8(..9);
            let record = rng.bool().then(|| vec![rng.u8(..); rng.usize(..4)]);
            model.push((writes.mark(), name, record.clone()));
            let difference = Difference::to_value(None, Counts::default(), rng.bool().then_some(7));
            writes.add_record(position(name), &[name], &difference, record.as_deref());
            if rng.u8(..8) == 0 {
                let dropped = model.split_off(rng.usize(..model.len()));
                writes.truncate(dropped[0].0);
            }
            for name in 0..9 {
                let expected = model.iter().rfind(|(_, changed, _)| *changed == name);
                assert_eq!(
                    writes.logged(position(name), &[name]).map(|found| (found.offset, found.record)),
                    expected.map(|(mark, _, record)| (mark.bytes, record.as_deref()))
                );
            }
            let encoded = changes::each(&writes.bytes).map(|change| change.record);
            assert!(encoded.eq(model.iter().map(|(.., record)| record.as_deref())));
        }
    }
}
