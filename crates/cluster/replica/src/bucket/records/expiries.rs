//! The times at which the values of a partition expire, and the positions of their keys. With them, the removal of
//! expired values reads no other records.
//!
//! Each entry takes about 37 bytes. A bucket remembers at most a million entries, those with the earliest times. When
//! the time of a forgotten entry may have come, the node reads the whole partition once. It then remembers the earliest
//! entries again. Half of that room belongs to the partitions, and they borrow the rest, because keys with one hash tag share a partition.
//!
//! Invariant: `soonest` contains every expiry time before `known_before`. Exceptions are records that the node has not
//! read yet while `reading` is set or while it counts the partition.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use slipring_model::{Error, PartitionId, Position, record_name};
use slipring_storage::{RecordSpace, memory_of_process};
use slipring_tasks::lock;

use super::scan::{PieceSize, WITHOUT_PAGES};
use super::shards::is_flushed;
use crate::bucket::{Partition, RecordStore};
use crate::budget::PIECE_RECORDS;

/// The bytes of the process's memory for each expiry time that a bucket remembers.
const BYTES_PER_END: u64 = 2048;
/// The most expiry times that a bucket remembers.
const ENDS_MAX: usize = 1 << 20;
/// A partition borrows and returns the room for this many entries at once.
const LOAN_ENDS: usize = 64;

/// The number of entries that a bucket remembers in this process.
pub(crate) fn most_remembered() -> usize {
    let share = memory_of_process().and_then(|bytes| usize::try_from(bytes / BYTES_PER_END).ok());
    share.unwrap_or(ENDS_MAX).min(ENDS_MAX)
}

/// The expiry times of one partition.
pub(crate) struct Expiries {
    /// The expiry time in Unix milliseconds, and the position of the record. The value says whether it is a header.
    soonest: BTreeMap<(u64, u64), bool>,
    known_before: u64,
    /// The position from which the partition is still to be read.
    reading: Option<Position>,
    /// The number of entries that this partition remembers at most, without its loan.
    max: usize,
    loan: Loan,
    /// The last entry that was reported before its removal.
    announced: (u64, u64),
}

/// The room for entries that a partition has borrowed from its bucket.
#[derive(Default)]
struct Loan {
    ends: usize,
    /// The room that no partition has borrowed.
    free: Option<Arc<AtomicUsize>>,
}

impl Loan {
    /// Returns whether there was room.
    fn extend(&mut self) -> bool {
        let take =
            |free: &Arc<AtomicUsize>| free.try_update(Relaxed, Relaxed, |free| free.checked_sub(LOAN_ENDS));
        let is_granted = self.free.as_ref().is_some_and(|free| take(free).is_ok());
        self.ends += if is_granted { LOAN_ENDS } else { 0 };
        is_granted
    }

    fn reduce_to(&mut self, ends: usize) {
        if let Some(free) = self.free.as_ref().filter(|_| ends < self.ends) {
            free.fetch_add(std::mem::replace(&mut self.ends, ends) - ends, Relaxed);
        }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.reduce_to(0);
    }
}

impl Default for Expiries {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Expiries {
    /// The empty sets of all `1 << bits` partitions of a bucket.
    pub(crate) fn all(bits: u8) -> impl Iterator<Item = Self> {
        let free = Arc::new(AtomicUsize::new(most_remembered() / 2));
        (0..1_u32 << bits).map(move |_| Self::borrowing(bits, Some(Arc::clone(&free))))
    }

    fn borrowing(bits: u8, free: Option<Arc<AtomicUsize>>) -> Self {
        Self { loan: Loan { ends: 0, free }, ..Self::new(bits + 1) }
    }

    /// An empty set with the room of a bucket divided by `1 << bits`.
    fn new(bits: u8) -> Self {
        Self {
            soonest: BTreeMap::new(),
            known_before: u64::MAX,
            reading: None,
            max: most_remembered() >> bits,
            loan: Loan::default(),
            announced: (0, 0),
        }
    }

    /// Notes that the expiry time of the record at a position changed from `before` to `after`.
    pub(super) fn note(&mut self, at: Position, name: &[u8], before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        if let Some(end) = before {
            self.soonest.remove(&(end, at.0));
            self.repay();
        }
        if let Some(end) = after {
            self.add(end, at, name);
        }
    }

    /// Notes the expiry time `end` of the record at a position.
    pub(crate) fn add(&mut self, end: u64, at: Position, name: &[u8]) {
        self.insert(end, at, !record_name::is_cell(name));
    }

    fn insert(&mut self, end: u64, at: Position, is_header: bool) {
        if end >= self.known_before {
            return;
        }
        self.soonest.insert((end, at.0), is_header);
        while self.soonest.len() > self.max + self.loan.ends && !self.loan.extend() {
            self.known_before = self.soonest.pop_last().map_or(0, |((end, _), _)| end);
        }
    }

    /// Returns the borrowed room that the entries no longer need.
    fn repay(&mut self) {
        let needed = self.soonest.len().saturating_sub(self.max);
        self.loan.reduce_to(needed.next_multiple_of(LOAN_ENDS));
    }

    /// The number of keys that have expired at `now_ms`, within a range of positions. Members do not count.
    pub(crate) fn passed(&self, now_ms: u64, from: Position, to: Position) -> usize {
        let passed = self.soonest.range(..=(now_ms, u64::MAX));
        passed.filter(|((_, at), is_header)| **is_header && (from.0..=to.0).contains(at)).count()
    }

    /// The number of expiry times that have passed at `now_ms`, counted up to `limit`.
    pub(crate) fn passed_up_to(&self, limit: usize, now_ms: u64) -> usize {
        self.soonest.range(..=(now_ms, u64::MAX)).take(limit).count()
    }

    /// The earliest expiry time that is remembered.
    pub(crate) fn earliest_ms(&self) -> Option<u64> {
        self.soonest.keys().next().map(|(end, _)| *end)
    }

    /// Removes up to `limit` entries that have passed at `now_ms`, the earliest first, and returns their positions.
    pub(crate) fn take_passed(&mut self, limit: usize, now_ms: u64) -> Vec<Position> {
        let mut taken = Vec::new();
        while taken.len() < limit && self.soonest.keys().next().is_some_and(|(end, _)| *end <= now_ms) {
            taken.extend(self.soonest.pop_first().map(|((_, at), _)| Position(at)));
        }
        self.repay();
        taken
    }

    /// Returns up to `limit` entries that have passed at `now_ms`, each only once. They stay in the set.
    pub(crate) fn announce(&mut self, limit: usize, now_ms: u64) -> Vec<(u64, u64)> {
        // An entry that is not read yet would count as announced.
        let known_before = if self.reading.is_some() { 0 } else { self.known_before };
        let later =
            self.soonest.range((Bound::Excluded(self.announced), Bound::Unbounded)).map(|(entry, _)| entry);
        let passed: Vec<_> =
            later.take_while(|(end, _)| *end <= now_ms && *end < known_before).take(limit).copied().collect();
        self.announced = passed.last().copied().unwrap_or(self.announced);
        passed
    }

    /// Whether [`Self::announce`] has returned this entry.
    pub(crate) fn is_announced(&self, end: u64, at: Position) -> bool {
        (end, at.0) <= self.announced
    }

    /// There is no work to do before this time.
    pub(crate) fn next_due_ms(&self) -> u64 {
        if self.reading.is_some() { 0 } else { self.earliest_ms().unwrap_or(u64::MAX).min(self.known_before) }
    }

    /// Whether there is work to do at `now_ms`.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.reading.is_some()
            || self.must_read(now_ms)
            || self.soonest.keys().next().is_some_and(|(end, _)| *end <= now_ms)
    }

    /// The position at which to read on for forgotten entries, if the time of any may have come.
    pub(crate) fn read_on(&mut self, now_ms: u64, start: Position) -> Option<Position> {
        if self.reading.is_none() && self.must_read(now_ms) {
            (self.reading, self.known_before) = (Some(start), u64::MAX);
        }
        self.reading
    }

    /// Notes that the partition was read up to `next`, or completely.
    pub(crate) fn read_until(&mut self, next: Option<Position>) {
        self.reading = next;
    }

    /// Notes that entries may be missing, so that the partition is read again.
    pub(crate) fn doubt(&mut self) {
        (self.reading, self.known_before) = (None, 0);
    }

    /// Removes all entries: no value of the partition expires.
    pub(crate) fn clear(&mut self) {
        (self.reading, self.known_before) = (None, u64::MAX);
        self.soonest.clear();
        self.repay();
    }

    /// The expiry times of a part of this partition, one of `1 << bits`.
    pub(super) fn within(&self, from: Position, to: Position, bits: u8) -> Self {
        let known_before = if self.reading.is_some() { 0 } else { self.known_before };
        let empty = Self::borrowing(bits, self.loan.free.clone());
        let mut part = Self { known_before, announced: self.announced, ..empty };
        let inside = self.soonest.iter().filter(|((_, at), _)| (from.0..=to.0).contains(at));
        inside.for_each(|((end, at), is_header)| part.insert(*end, Position(*at), *is_header));
        part
    }

    /// Whether forgotten entries are due. Reading waits until half of the entries are free.
    fn must_read(&self, now_ms: u64) -> bool {
        self.known_before <= now_ms && self.soonest.len() <= self.max / 2
    }
}

impl RecordStore {
    /// No value of a range expires before this Unix millisecond, unless the range changes.
    pub fn next_expiry_ms(&self, range: &std::ops::RangeInclusive<Position>) -> u64 {
        if !self.is_counted() {
            return 0;
        }
        let indices = range.start().partition(self.bits).index()..=range.end().partition(self.bits).index();
        let partitions = self.partitions.get(indices).unwrap_or_default();
        partitions.iter().map(|partition| lock(partition).expiries.next_due_ms()).min().unwrap_or(0)
    }

    /// The earliest expiry time among the stored values of a partition, in Unix milliseconds.
    pub fn earliest_expiry_ms(&self, partition: PartitionId) -> Option<u64> {
        self.partition(partition.start(self.bits)).expiries.earliest_ms()
    }

    /// Reads on for expiry times that the bucket has forgotten, if one of them may have passed. Returns whether more
    /// records are left.
    pub(crate) fn read_expiries(
        &self,
        partition: &mut Partition,
        id: PartitionId,
        now_ms: u64,
    ) -> Result<bool, Error> {
        let (start, end) = (id.start(self.bits), id.end(self.bits));
        let Some(from) = partition.expiries.read_on(now_ms, start) else { return Ok(false) };
        let flushed_until = self.flushed_until(end);
        let size = PieceSize::of_records(PIECE_RECORDS);
        let read = self.scan_piece_in(self.expiring_spaces(), from..=end, size, |position, key, record| {
            let cell =
                self.decode(position, key, record).filter(|cell| !is_flushed(flushed_until, key, cell));
            if let Some(end) = cell.and_then(|cell| cell.first_end()) {
                partition.expiries.add(end, position, key);
            }
            true
        });
        let next = read.inspect_err(|_| partition.expiries.doubt())?;
        partition.expiries.read_until(next);
        Ok(next.is_some())
    }

    /// The spaces in which records may expire.
    pub(crate) fn expiring_spaces(&self) -> &'static [RecordSpace] {
        if self.live.have_cells_ends() { WITHOUT_PAGES } else { &[RecordSpace::Keys] }
    }

    /// Whether its keys end when their last cell expires. In `kv`, an empty header is an empty string.
    pub(crate) fn ends_with_last_cell(&self) -> bool {
        self.policy.service != "kv"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BITS: u8 = 18;
    const MAX: u64 = 4;

    fn filled(ends: impl Iterator<Item = u64>) -> Expiries {
        let mut found = Expiries::new(BITS);
        ends.for_each(|end| found.add(end, Position(end), b"key"));
        found
    }

    #[test]
    fn crowded_partition_borrows_the_room_that_others_leave() {
        let free = Arc::new(AtomicUsize::new(4 * LOAN_ENDS));
        let fill = |count: usize| {
            let mut ends = Expiries::borrowing(BITS - 1, Some(Arc::clone(&free)));
            (1..=count as u64).for_each(|end| ends.add(end, Position(end), b"key"));
            ends
        };
        let remembered = |ends: &Expiries| ends.passed_up_to(usize::MAX, u64::MAX);
        let mut first = fill(3 * LOAN_ENDS);
        let second = fill(3 * LOAN_ENDS);
        assert_eq!([&first, &second].map(remembered), [3 * LOAN_ENDS, MAX as usize + LOAN_ENDS]);
        assert!(second.known_before < u64::MAX && first.known_before == u64::MAX);
        first.take_passed(usize::MAX, u64::MAX);
        drop(second);
        assert_eq!(free.load(Relaxed), 4 * LOAN_ENDS);
    }

    #[test]
    fn announced_entries_stay_until_they_are_taken() {
        let mut ends = filled([10, 20, 30].into_iter());
        let pieces = [(1, 25), (9, 25), (9, 25)].map(|(limit, now_ms)| ends.announce(limit, now_ms));
        assert_eq!(pieces, [vec![(10, 10)], vec![(20, 20)], vec![]]);
        assert_eq!([20, 30].map(|end| ends.is_announced(end, Position(end))), [true, false]);
        ends.doubt();
        assert_eq!((ends.announce(9, 99).len(), ends.take_passed(9, 99).len()), (0, 3));
    }

    #[test]
    fn expiry_times_are_returned_once_and_in_order() {
        let mut ends = Expiries::new(BITS);
        ends.note(Position(1), b"key", None, Some(30));
        ends.note(Position(2), b"key", None, Some(10));
        ends.note(Position(3), b"key", None, Some(20));
        ends.note(Position(3), b"key", Some(20), None);
        ends.note(Position(1), b"key", Some(30), Some(5));
        assert!(!ends.is_due(4) && ends.is_due(5));
        assert_eq!(ends.take_passed(9, 4), []);
        assert_eq!(ends.take_passed(1, 10), [Position(1)]);
        assert_eq!(ends.take_passed(9, 10), [Position(2)]);
        assert!(!ends.is_due(u64::MAX - 1));
    }

    #[test]
    fn passed_expiry_times_are_counted_within_a_range() {
        let ends = filled([1, 2, 3].into_iter());
        let passed = |now_ms, from, to| ends.passed(now_ms, Position(from), Position(to));
        assert_eq!((passed(0, 0, 9), passed(2, 0, 9), passed(3, 2, 3), passed(3, 3, 3)), (0, 2, 2, 1));
        assert_eq!((ends.passed_up_to(2, 9), ends.passed_up_to(9, 2)), (2, 2));
    }

    #[test]
    fn expired_member_is_due_but_no_expired_key() {
        let mut ends = Expiries::new(BITS);
        ends.add(1, Position(1), &record_name::of_cell(b"key", b"field"));
        assert!(ends.is_due(1));
        assert_eq!(ends.passed(1, Position(0), Position(9)), 0);
    }

    #[test]
    fn forgotten_expiry_times_are_read_again_when_due() {
        for count in [MAX - 1, MAX] {
            assert!(!filled(1..=count).must_read(u64::MAX - 1), "{count} are remembered");
        }
        let mut ends = filled((1..=MAX + 2).rev());
        assert_eq!(ends.passed_up_to(9, 99), 4, "the latest two are forgotten");
        assert_eq!(ends.read_on(5, Position(0)), None, "there is no room for them yet");
        assert_eq!(ends.take_passed(9, 4).len(), 4);
        assert_eq!(ends.read_on(4, Position(0)), None, "their time has not come");
        assert!(ends.is_due(5) && !ends.is_due(4));
        assert_eq!(ends.read_on(5, Position(0)), Some(Position(0)));
        assert_eq!(ends.read_on(5, Position(7)), Some(Position(0)), "the reading goes on");
        [5, 6].into_iter().for_each(|end| ends.add(end, Position(end), b"key"));
        ends.read_until(None);
        assert_eq!((ends.take_passed(9, 6).len(), ends.is_due(99)), (2, false));
    }

    #[test]
    fn doubt_reads_the_partition_again_and_parts_keep_their_share() {
        let mut ends = filled([1, 8].into_iter());
        let part = ends.within(Position(5), Position(9), BITS);
        assert_eq!((part.passed_up_to(9, 99), part.must_read(99)), (1, false));
        ends.doubt();
        assert_eq!(ends.read_on(0, Position(3)), Some(Position(3)));
        assert!(
            ends.within(Position(5), Position(9), BITS).must_read(0),
            "the whole partition was not read yet"
        );
        ends.clear();
        assert!(!ends.is_due(99));
    }
}
