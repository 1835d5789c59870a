//! The records of one shard, in sorted arrays that also serve as hash tables.
//!
//! A position is a hash of its key, so the positions of an array are spread evenly. A lookup computes the index from the
//! position, and finds the record close to it. If the positions are not spread evenly, it ends with a binary search.
//!
//! Invariant: no run is empty, and the records of all runs together are in the order of position and key.
//! Source: interpolation search (Peterson 1957).

use std::cmp::Ordering;
use std::hint::black_box;

use parking_lot::Mutex;
use slipring_model::Position;
use smallvec::SmallVec;

use super::blocks::{Blocks, Place};

/// A run with more records is split in two, so that an insertion moves few bytes.
const RUN_RECORDS_MAX: usize = 384;
/// The records beside the computed index that a lookup compares one by one.
const STEPS_MAX: usize = 8;
/// A full run grows by its length divided by this.
const GROWTH_SHARE: usize = 8;

/// The records that are prefetched together.
const PREFETCH_RECORDS: usize = 16;
/// The prefetch reads these bytes of a record: one in each line of the cache that a usual record needs.
const PREFETCH_OFFSETS: [usize; 3] = [0, 64, 128];

type Few<T> = SmallVec<[T; PREFETCH_RECORDS]>;
/// A position and a key.
type At<'k> = (Position, &'k [u8]);

/// Ordered records.
#[derive(Default)]
pub(super) struct Shard(SmallVec<[Run; 1]>);

struct Run {
    /// The first and the last position. With them, a lookup reads neither end of the array.
    ends: (Position, Position),
    entries: Vec<Entry>,
    blocks: Blocks,
}

/// Twelve bytes.
#[derive(Clone, Copy)]
#[repr(Rust, packed(4))]
struct Entry {
    position: Position,
    place: Place,
}

/// Loads the next few records into the processor's cache. Skips shards that are locked.
///
/// A lookup waits for memory five times. Here, each of these steps runs for all records before the next one, so their waits
/// overlap. Source: group prefetching (Chen et al. 2004).
pub(super) fn prefetch<'s>(wanted: impl Iterator<Item = (&'s Mutex<Shard>, Position)>) {
    let mut wanted: Few<_> = wanted.take(PREFETCH_RECORDS).collect();
    wanted.retain(|(shard, _)| !shard.is_locked());
    let locked: Few<_> = wanted.iter().filter_map(|(shard, at)| Some((shard.try_lock()?, *at))).collect();
    let mut lookups = Few::new();
    for (shard, at) in &locked {
        if let Some(run) = shard.0.get(shard.run_of((*at, &[]))) {
            lookups.push((run, *at, run.estimate(*at, (0, run.ends.0))));
        }
    }
    for _ in 0..2 {
        for (run, _, index) in &lookups {
            black_box(run.entries.get(*index).map(|entry| entry.position));
        }
        lookups.iter_mut().for_each(|(run, at, index)| *index = run.improve(*at, *index));
    }
    let found: Few<_> =
        lookups.iter().filter_map(|(run, at, index)| Some((run, run.near(*at, *index)?))).collect();
    let records: Few<_> = found.iter().map(|(run, place)| run.blocks.ahead(*place)).collect();
    for bytes in records {
        black_box(PREFETCH_OFFSETS.map(|offset| bytes.get(offset).copied()));
    }
}

impl Shard {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, at: At<'_>) -> Option<&[u8]> {
        let run = self.0.get(self.run_of(at))?;
        Some(run.blocks.get(run.entries.get(run.find(at).ok()?)?.place).1)
    }

    /// Stores a record. Returns the length of the one that it replaces.
    pub(super) fn set(&mut self, at: At<'_>, record: &[u8]) -> Option<usize> {
        let number = self.run_of(at);
        let Some(run) = self.0.get_mut(number) else {
            let mut blocks = Blocks::default();
            let entries = vec![Entry { position: at.0, place: blocks.add(at.1, record) }];
            self.0.push(Run { ends: (at.0, at.0), entries, blocks });
            return None;
        };
        match run.find(at) {
            Ok(index) => return run.replace(index, at.1, record),
            Err(index) => run.insert(index, at, record),
        }
        if run.entries.len() > RUN_RECORDS_MAX {
            let upper = Run::packed(run.entries.split_off(RUN_RECORDS_MAX / 2), &mut run.blocks);
            run.repack();
            self.0.insert(number + 1, upper);
        }
        None
    }

    /// Removes a record. Returns its length.
    pub(super) fn remove(&mut self, at: At<'_>) -> Option<usize> {
        let number = self.run_of(at);
        let run = self.0.get_mut(number)?;
        let removed = run.remove(run.find(at).ok()?);
        if run.entries.is_empty() {
            self.0.remove(number);
        }
        Some(removed)
    }

    /// The positions, keys and records from `at` on, in order.
    pub(super) fn from(&self, at: At<'_>) -> impl Iterator<Item = (Position, &[u8], &[u8])> {
        let runs = self.0.get(self.run_of(at)..).unwrap_or_default();
        let before = runs.first().map_or(0, |run| run.find(at).unwrap_or_else(|index| index));
        let entries = runs.iter().flat_map(|run| run.entries.iter().map(move |entry| (run, entry)));
        entries.skip(before).map(|(run, entry)| {
            let (key, record) = run.blocks.get(entry.place);
            (entry.position, key, record)
        })
    }

    /// The number of the run that has a record, or would get it.
    fn run_of(&self, at: At<'_>) -> usize {
        self.0.get(1..).unwrap_or_default().partition_point(|run| {
            let by_key = || run.entries.first().map_or(Ordering::Less, |first| run.compare(*first, at));
            run.ends.0.cmp(&at.0).then_with(by_key).is_le()
        })
    }
}

impl Run {
    /// A run without gaps. It takes the records of these entries from `source`.
    fn packed(mut entries: Vec<Entry>, source: &mut Blocks) -> Self {
        let mut blocks = Blocks::default();
        entries.iter_mut().for_each(|entry| entry.place = source.move_to(entry.place, &mut blocks));
        entries.shrink_to_fit();
        Self { ends: ends_of(&entries), entries, blocks }
    }

    fn repack(&mut self) {
        *self = Self::packed(std::mem::take(&mut self.entries), &mut self.blocks);
    }

    #[inline]
    fn compare(&self, Entry { position, place }: Entry, at: At<'_>) -> Ordering {
        position.cmp(&at.0).then_with(|| self.blocks.get(place).0.cmp(at.1))
    }

    /// The likely index of a position, from the index of another one.
    fn estimate(&self, at: Position, (index, there): (usize, Position)) -> usize {
        let density = self.entries.len() as f64 / (distance(self.ends.0, self.ends.1) + 1.0);
        ((index as f64 + distance(there, at) * density) as usize).min(self.entries.len() - 1)
    }

    /// A better estimate than `index`.
    fn improve(&self, at: Position, index: usize) -> usize {
        self.entries.get(index).map_or(index, |entry| self.estimate(at, (index, entry.position)))
    }

    /// The place of a record with this position close to `index`. Reads no key.
    fn near(&self, at: Position, index: usize) -> Option<Place> {
        let from = index.saturating_sub(STEPS_MAX / 2);
        self.entries
            .get(from..)?
            .iter()
            .take(STEPS_MAX)
            .find(|entry| at == { entry.position })
            .map(|entry| entry.place)
    }

    /// The index of a record, or the index at which to insert it.
    fn find(&self, at: At<'_>) -> Result<usize, usize> {
        let mut index = self.improve(at.0, self.estimate(at.0, (0, self.ends.0)));
        let (mut low, mut high) = (0, self.entries.len());
        for _ in 0..STEPS_MAX {
            match self.entries.get(index).filter(|_| low < high).map(|entry| self.compare(*entry, at)) {
                None => return Err(low),
                Some(Ordering::Equal) => return Ok(index),
                Some(Ordering::Less) => (low, index) = (index + 1, index + 1),
                Some(Ordering::Greater) => (high, index) = (index, index.saturating_sub(1)),
            }
        }
        self.entries.binary_search_by(|entry| self.compare(*entry, at))
    }

    fn insert(&mut self, index: usize, (position, key): At<'_>, record: &[u8]) {
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(self.entries.len() / GROWTH_SHARE + 3);
        }
        self.ends = (self.ends.0.min(position), self.ends.1.max(position));
        self.entries.insert(index, Entry { position, place: self.blocks.add(key, record) });
    }

    /// Replaces a record. Returns the length of the old one.
    fn replace(&mut self, index: usize, key: &[u8], record: &[u8]) -> Option<usize> {
        let entry = self.entries.get_mut(index)?;
        let before = self.blocks.get(entry.place).1.len();
        entry.place = self.blocks.replace(entry.place, key, record);
        if self.blocks.is_wasteful() {
            self.repack();
        }
        Some(before)
    }

    /// Removes a record. Returns its length.
    fn remove(&mut self, index: usize) -> usize {
        let place = self.entries.remove(index).place;
        let before = self.blocks.get(place).1.len();
        self.blocks.remove(place);
        self.ends = ends_of(&self.entries);
        if self.blocks.is_wasteful() {
            self.repack();
        }
        before
    }
}

fn ends_of(entries: &[Entry]) -> (Position, Position) {
    entries
        .first()
        .zip(entries.last())
        .map(|(first, last)| (first.position, last.position))
        .unwrap_or_default()
}

/// The signed distance between two positions of one shard.
fn distance(from: Position, to: Position) -> f64 {
    to.0.wrapping_sub(from.0) as i64 as f64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn prefetch_waits_for_no_lock_and_keeps_none() {
        let [full, busy, empty] = &<[Mutex<Shard>; 3]>::default();
        for number in 0..1_000 {
            full.lock().set((Position(number * number), b""), b"");
        }
        let _held = busy.lock();
        for at in [0, 2, 400 * 400, 999 * 999, u64::MAX] {
            prefetch([full, busy, empty, full].into_iter().map(|shard| (shard, Position(at))));
            assert!(!full.is_locked() && !empty.is_locked());
        }
    }

    #[test]
    fn changed_and_removed_records_leave_little_space() {
        let (mut shard, mut random) = (Shard::default(), fastrand::Rng::with_seed(1));
        let bytes = |shard: &Shard| shard.0.iter().map(|run| run.blocks.bytes()).sum::<usize>();
        let used = |shard: &Shard| {
            shard.from((Position(0), b"")).map(|(.., record)| 2 + record.len()).sum::<usize>()
        };
        for _ in 0..100_000 {
            shard.set((Position(random.u64(..1_000)), b""), &vec![0; random.usize(..300)]);
        }
        assert!(bytes(&shard) < used(&shard) * 3 / 2, "{} for {}", bytes(&shard), used(&shard));
        for number in (0..1_000).filter(|number| number % 10 != 0) {
            shard.remove((Position(number), b""));
        }
        assert!(bytes(&shard) < used(&shard) * 2, "{} for {}", bytes(&shard), used(&shard));
    }

    #[test]
    fn shard_behaves_like_an_ordered_map() {
        let even: fn(u64) -> u64 = |key| xxhash_rust::xxh3::xxh3_64(&key.to_le_bytes()) >> 12;
        let spreads = [even, |key| key % 2, |key| 1 << (key % 64), |key| u64::MAX - key.pow(4)];
        for (spread, seed) in spreads.into_iter().zip(0..) {
            let (mut shard, mut map, mut random) =
                (Shard::default(), BTreeMap::new(), fastrand::Rng::with_seed(seed));
            for step in 0..40_000 {
                let number = random.u64(..2_000);
                let (position, key) = (Position(spread(number)), number.to_le_bytes());
                // Records grow and shrink, also across the limit of short ones.
                let length = [0, 254][random.usize(..2)] + random.usize(..4);
                let (at, record) = ((position, &key[..]), vec![step as u8; length]);
                assert_eq!(shard.get(at), map.get(&(position, key)).map(Vec::as_slice));
                let expected =
                    map.range((position, key)..).map(|((at, key), record)| (*at, &key[..], &record[..]));
                assert!(shard.from(at).take(3).eq(expected.take(3)));
                // The shard grows first, and is emptied then.
                let (got, expected) = match step < 10_000 && random.u8(..4) > 0 {
                    true => (shard.set(at, &record), map.insert((position, key), record)),
                    false => (shard.remove(at), map.remove(&(position, key))),
                };
                assert_eq!(got, expected.map(|record| record.len()));
            }
            assert_eq!(shard.0.is_empty(), map.is_empty());
        }
    }
}
