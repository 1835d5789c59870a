//! The numbers of live keys, of expiring ones and of tombstones, for each slot. A split never divides a slot, so the numbers stay
//! valid.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use slipring_model::{PartitionId, Position, SLOT_COUNT};
use slipring_service::Cell;

/// The counts to which a record adds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Whether it has a value. An expired value counts until the node removes it.
    pub(crate) is_live: bool,
    /// The time at which the first of its values expires, in Unix milliseconds.
    pub(crate) end: Option<u64>,
    /// Whether it has only deletions and expired values.
    pub(crate) is_tombstone: bool,
    /// Whether a flush has already taken its value out of the counts.
    pub(crate) is_flushed: bool,
    /// The tree needs it only for a record that is replaced.
    pub(crate) digest: Digest,
}

/// The digest of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Digest {
    /// There is no record.
    #[default]
    Absent,
    Of(u64),
    /// The record is damaged, or no tree has needed its digest.
    Unknown,
}

impl Counts {
    #[inline]
    pub(crate) fn of(cell: &Cell<'_>) -> Self {
        let digest = if cell.context.is_empty() { Digest::Absent } else { Digest::Of(cell.digest()) };
        Self { digest, ..Self::without_digest(cell) }
    }

    #[inline(always)]
    pub(crate) fn without_digest(cell: &Cell<'_>) -> Self {
        let is_live = cell.has_value();
        let is_tombstone = !is_live && !cell.siblings.is_empty() && cell.is_spent();
        Self { is_live, end: cell.first_end(), is_tombstone, is_flushed: false, digest: Digest::Unknown }
    }

    /// The counts of a single value.
    #[inline]
    pub(crate) const fn of_value(end: Option<u64>) -> Self {
        Self { is_live: true, end, is_tombstone: false, is_flushed: false, digest: Digest::Unknown }
    }

    /// The counts of a damaged record. Other replicas know its value.
    pub(crate) fn of_damaged() -> Self {
        Self::of_value(None)
    }
}

/// The effect of one write on the counts of its partition.
#[derive(Clone, Copy)]
pub(crate) struct Effect {
    pub(crate) was: Counts,
    pub(crate) is: Counts,
}

/// The difference between a record and its successor. The new record is in the partition's scratch space.
pub(crate) struct Difference {
    /// Bytes of the old record. 0 if there was none.
    pub(crate) before: usize,
    /// Whether a record remains after the change.
    pub(crate) is_kept: bool,
    pub(crate) was: Counts,
    pub(crate) is: Counts,
}

impl Difference {
    /// The difference between a record and a cell that replaces it.
    #[inline]
    pub(crate) fn between(record: Option<&[u8]>, was: Counts, cell: &Cell<'_>) -> Self {
        let before = record.map_or(0, <[u8]>::len);
        Self { before, is_kept: true, was, is: Counts::without_digest(cell) }
    }

    /// The difference between a record and a single value that replaces it.
    #[inline]
    pub(crate) fn to_value(record: Option<&[u8]>, was: Counts, end: Option<u64>) -> Self {
        Self { before: record.map_or(0, <[u8]>::len), is_kept: true, was, is: Counts::of_value(end) }
    }
}

/// Three numbers for each slot. Clones share them. Each number changes only under the lock of its partition.
#[derive(Clone)]
pub(crate) struct Live {
    keys: Arc<SlotCounters>,
    /// The number of keys with a value that expires.
    ending: Arc<SlotCounters>,
    /// The number of tombstones, also among cells with subkeys.
    tombstones: Arc<SlotCounters>,
    /// Whether cells with subkeys may expire. They are no keys.
    have_cells_ends: Arc<AtomicBool>,
}

impl Live {
    pub(crate) fn new() -> Self {
        Self {
            keys: Arc::default(),
            ending: Arc::default(),
            tombstones: Arc::default(),
            have_cells_ends: Arc::default(),
        }
    }

    /// The memory of the numbers.
    pub(crate) fn bytes(&self) -> usize {
        self.all().iter().map(|counters| size_of_val(counters.slots())).sum()
    }

    fn all(&self) -> [&SlotCounters; 3] {
        [&self.keys, &self.ending, &self.tombstones]
    }

    /// Notes the change of a record.
    pub(super) fn note(&self, at: Position, was: Counts, is: Counts) {
        let slot = usize::from(at.slot().0);
        self.keys.change(slot, was.is_live, is.is_live);
        self.ending.change(slot, was.end.is_some(), is.end.is_some());
    }

    /// Notes the change of a header or a cell.
    #[inline]
    pub(super) fn note_tombstone(&self, at: Position, was: Counts, is: Counts) {
        self.tombstones.change(usize::from(at.slot().0), was.is_tombstone, is.is_tombstone);
    }

    /// The number of tombstones of a partition, one of `1 << bits`.
    pub(crate) fn tombstones(&self, partition: PartitionId, bits: u8) -> u64 {
        sum(&self.tombstones, partition, bits)
    }

    /// Whether a slot has tombstones.
    pub(crate) fn has_tombstones(&self, slot: u16) -> bool {
        self.tombstones.get(usize::from(slot)) > 0
    }

    /// Notes the expiry of a cell with a subkey.
    pub(super) fn note_cell(&self, is: Counts) {
        if is.end.is_some() {
            self.have_cells_ends.store(true, Ordering::Relaxed);
        }
    }

    /// Whether cells with subkeys may expire.
    pub(super) fn have_cells_ends(&self) -> bool {
        self.have_cells_ends.load(Ordering::Relaxed)
    }

    /// Resets the numbers of a partition, one of `1 << bits`, to zero.
    pub(crate) fn clear(&self, partition: PartitionId, bits: u8) {
        for counts in self.all() {
            of(counts, partition, bits).for_each(|count| count.store(0, Ordering::Relaxed));
        }
    }

    /// The number of live keys of a partition, one of `1 << bits`.
    pub(crate) fn keys(&self, partition: PartitionId, bits: u8) -> u64 {
        sum(&self.keys, partition, bits)
    }

    /// The number of keys with a value that expires, in a partition, one of `1 << bits`.
    pub(crate) fn ending(&self, partition: PartitionId, bits: u8) -> u64 {
        sum(&self.ending, partition, bits)
    }

    /// All numbers.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.all().into_iter().flat_map(|counters| (0..SLOT_COUNT as usize).map(|slot| counters.get(slot)))
    }

    /// The length of the list that `numbers` returns.
    pub(super) const fn len() -> usize {
        3 * SLOT_COUNT as usize
    }

    /// Sets all numbers.
    pub(super) fn set(&self, mut numbers: impl Iterator<Item = u32>) {
        for counters in self.all() {
            for (slot, number) in (0..SLOT_COUNT as usize).zip(&mut numbers) {
                if counters.get(slot) != number {
                    counters.set(slot, number);
                }
            }
        }
    }
}

/// One number for each slot. They take no memory until one of them changes.
#[derive(Default)]
struct SlotCounters(OnceLock<Box<[AtomicU32]>>);

impl SlotCounters {
    /// Empty before the first change.
    fn slots(&self) -> &[AtomicU32] {
        self.0.get().map_or(&[], |slots| slots)
    }

    fn get(&self, slot: usize) -> u32 {
        self.slots().get(slot).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    fn set(&self, slot: usize, number: u32) {
        let slots = self.0.get_or_init(|| (0..SLOT_COUNT).map(|_| AtomicU32::new(0)).collect());
        if let Some(count) = slots.get(slot) {
            count.store(number, Ordering::Relaxed);
        }
    }

    #[inline]
    fn change(&self, slot: usize, was: bool, is: bool) {
        if was != is {
            let now = self.get(slot);
            self.set(slot, if is { now.saturating_add(1) } else { now.saturating_sub(1) });
        }
    }
}

fn sum(counts: &SlotCounters, partition: PartitionId, bits: u8) -> u64 {
    of(counts, partition, bits).map(|count| u64::from(count.load(Ordering::Relaxed))).sum()
}

fn of(counts: &SlotCounters, partition: PartitionId, bits: u8) -> impl Iterator<Item = &AtomicU32> {
    let [first, last] = [partition.start(bits), partition.end(bits)].map(|at| usize::from(at.slot().0));
    counts.slots().get(first..=last).unwrap_or_default().iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GONE: Counts =
        Counts { is_live: false, end: None, is_tombstone: false, is_flushed: false, digest: Digest::Absent };
    const LIVE: Counts = Counts::of_value(None);
    const ENDING: Counts = Counts::of_value(Some(7));

    #[test]
    fn partition_has_as_many_keys_as_its_halves() {
        let live = Live::new();
        for slot in [0, 8_191, 8_192, 8_192, 16_383] {
            live.note(slipring_model::Slot(slot).start(), GONE, LIVE);
        }
        let sums =
            |bits: u8| (0..1_u16 << bits).map(|at| live.keys(PartitionId(at), bits)).collect::<Vec<_>>();
        assert_eq!((sums(1), sums(2)), (vec![2, 3], vec![1, 1, 2, 1]));
        assert_eq!(sums(14).iter().sum::<u64>(), 5);
        live.clear(PartitionId(2), 2);
        assert_eq!(sums(1), [2, 1]);
        live.note(Position(0), LIVE, LIVE);
        live.note(Position(u64::MAX), LIVE, GONE);
        live.note(Position(u64::MAX), LIVE, GONE);
        assert_eq!(sums(2), [1, 1, 0, 0], "a count never falls below zero");
    }

    #[test]
    fn expiring_keys_are_counted_separately() {
        let live = Live::new();
        let counts = || (live.keys(PartitionId(0), 1), live.ending(PartitionId(0), 1));
        live.note(Position(0), GONE, ENDING);
        live.note(Position(1), GONE, LIVE);
        assert_eq!(counts(), (2, 1));
        live.note(Position(0), ENDING, Counts { end: Some(9), ..ENDING });
        assert_eq!(counts(), (2, 1), "a changed expiry time counts once");
        let copy = Live::new();
        copy.set(live.numbers());
        assert_eq!((live.numbers().count(), copy.ending(PartitionId(0), 1)), (Live::len(), 1));
        live.note(Position(0), ENDING, LIVE);
        live.note(Position(1), LIVE, ENDING);
        live.note(Position(1), ENDING, GONE);
        assert_eq!(counts(), (1, 0));
        copy.clear(PartitionId(0), 1);
        assert_eq!(copy.ending(PartitionId(0), 1), 0);
    }
}
