//! The records of one shard, in sorted arrays that also serve as hash tables.
//!
//! A position is a hash of its key, so the positions of an array are spread evenly. A lookup computes the index from the
//! position, and finds the record close to it. If the positions are not spread evenly, it ends with a binary search.
//!
//! Invariant: no run is empty, and the records of all runs together are in the order of position and key.
//! Source: interpolation search (Peterson 1957).

use std::cell::Cell;
use std::cmp::Ordering;

use parking_lot::Mutex;
use slipring_model::Position;
use smallvec::SmallVec;

use super::blocks::{Blocks, Growth, Place};
use super::hint::{hint, hint_all};
use super::key::Key;

/// A run with more records is split in two, so that an insertion moves few bytes.
const RUN_RECORDS_MAX: usize = 384;
/// A lookup compares this many positions around the computed index. It needs no branch for that.
const WINDOW: usize = 8;
/// After this many windows without the position, a binary search follows.
const WINDOWS_MAX: usize = 3;
/// A full run grows by its length divided by this.
const GROWTH_SHARE: usize = 8;

/// The records that are prefetched together.
pub(crate) const PREFETCH_RECORDS: usize = 32;

/// A position and a key.
type At<'k> = (Position, &'k [u8]);

/// Ordered records.
#[derive(Default)]
pub(super) struct Shard(SmallVec<Run, 1>);

struct Run {
    /// The first position, and the number of entries for each position up to the last one. With them, a lookup reads neither
    /// end of the array.
    first: Position,
    density: f32,
    /// The position of the last search, and its result. A prefetch, a read and a write of one record follow each other.
    last: Cell<(Position, usize)>,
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

/// Loads records into the processor's cache. Skips shards that are locked. Passes `found` the index of each position with a record.
///
/// A lookup waits for memory five times. Here, each of these steps runs for many records before the next one, so their waits
/// overlap. Source: group prefetching (Chen et al. 2004).
pub(super) fn prefetch<'s>(
    positions: &[Position],
    shard_of: impl Fn(Position) -> Option<&'s Mutex<Shard>>,
    mut found: impl FnMut(usize),
) {
    for (chunk, positions) in positions.chunks(PREFETCH_RECORDS).enumerate() {
        positions.iter().filter_map(|at| shard_of(*at)).for_each(hint_all);
        let mut locked = [const { None }; PREFETCH_RECORDS];
        locked
            .iter_mut()
            .zip(positions)
            .for_each(|(locked, at)| *locked = shard_of(*at).and_then(Mutex::try_lock));
        let mut lookups = SmallVec::<_, PREFETCH_RECORDS>::new();
        for (number, (shard, at)) in locked.iter().zip(positions).enumerate() {
            if let Some(run) = shard.as_ref().and_then(|shard| shard.0.get(shard.run_of((*at, &[])))) {
                lookups.push(Lookup::begin(run, *at, number, positions.len() == 1));
            }
        }
        lookups.iter_mut().for_each(Lookup::improve);
        lookups.iter_mut().for_each(Lookup::find);
        for lookup in &lookups {
            if let Some(place) = lookup.place {
                lookup.run.blocks.hint_record(place);
                found(chunk * PREFETCH_RECORDS + lookup.number);
            }
        }
    }
}

/// As [`prefetch`], for the memory that writes to locked shards will change.
pub(super) fn prefetch_writes<'s>(writes: impl Iterator<Item = (&'s Shard, Position)>) {
    let mut lookups = SmallVec::<_, PREFETCH_RECORDS>::new();
    for (number, (shard, at)) in writes.enumerate() {
        if let Some(run) = shard.0.get(shard.run_of((at, &[]))) {
            run.blocks.hint_open_item();
            lookups.push(Lookup::begin(run, at, number, false));
        }
    }
    lookups.iter_mut().for_each(Lookup::improve);
    lookups.iter_mut().for_each(Lookup::find);
    for Lookup { run, index, place, .. } in &lookups {
        if let Some(place) = place {
            run.blocks.hint_record(*place);
        } else {
            run.blocks.hint_open_end();
            hint_all(run.entries.get(*index..).unwrap_or_default());
        }
    }
}

/// The prefetch of one record. Each step asks for the memory that the next one reads.
struct Lookup<'r> {
    run: &'r Run,
    at: Position,
    /// The index of `at` among the positions.
    number: usize,
    index: usize,
    place: Option<Place>,
}

impl<'r> Lookup<'r> {
    /// A single lookup has no other one to share its waits with. So it loads more memory at once.
    fn begin(run: &'r Run, at: Position, number: usize, is_single: bool) -> Self {
        let index = run.estimate(at, (0, run.first));
        let (from, lines) = if is_single { (index.saturating_sub(2 * WINDOW), 7) } else { (index, 1) };
        hint(run.entries.get(from..).unwrap_or_default(), lines);
        if is_single {
            run.blocks.hint_list(None);
        }
        Self { run, at, number, index, place: None }
    }

    fn improve(&mut self) {
        self.index = self.run.improve(self.at, self.index);
        let from = self.run.entries.get(self.index.saturating_sub(WINDOW / 2)..).unwrap_or_default();
        from.first_chunk::<WINDOW>().map_or_else(|| hint(from, 2), hint_all);
    }

    #[inline(always)]
    fn find(&mut self) {
        let index = self.run.first_from(self.at, self.index);
        self.run.last.set((self.at, index));
        let entry = self.run.entries.get(index);
        self.place = entry.filter(|entry| self.at == { entry.position }).map(|entry| entry.place);
        if self.place.is_some() {
            self.run.blocks.hint_list(self.place);
        }
    }
}

impl Shard {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline(always)]
    pub(super) fn get(&self, at: At<'_>) -> Option<&[u8]> {
        let run = self.0.get(self.run_of(at))?;
        Some(run.blocks.get(run.entries.get(run.find(at).ok()?)?.place).1)
    }

    #[inline(always)]
    pub(super) fn get_mut(&mut self, at: At<'_>) -> Option<&mut [u8]> {
        let number = self.run_of(at);
        let run = self.0.get_mut(number)?;
        let place = run.entries.get(run.find(at).ok()?)?.place;
        Some(run.blocks.record_mut(place))
    }

    /// Stores a record. Returns the length of the one that it replaces.
    pub(super) fn set(&mut self, at: At<'_>, record: &[u8], growth: Growth) -> Option<usize> {
        let number = self.run_of(at);
        let Some(run) = self.0.get_mut(number) else {
            let mut blocks = Blocks::default();
            let entries = vec![Entry { position: at.0, place: blocks.add(at.1, record, growth) }];
            self.0.push(Run::new(entries, blocks));
            return None;
        };
        match run.find(at) {
            Ok(index) => return run.replace(index, at.1, record),
            Err(index) => run.insert(index, at, record, growth),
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
    pub(super) fn from(&self, at: At<'_>) -> impl Iterator<Item = (Position, Key<'_>, &[u8])> {
        let runs = self.0.get(self.run_of(at)..).unwrap_or_default();
        let mut before = runs.first().map_or(0, |run| run.find(at).unwrap_or_else(|index| index));
        let entries = runs.iter().flat_map(move |run| {
            run.entries.split_at(std::mem::take(&mut before)).1.iter().map(move |entry| (run, entry))
        });
        entries.map(|(run, entry)| {
            let (key, record) = run.blocks.get(entry.place);
            (entry.position, key, record)
        })
    }

    /// The number of the run that has a record, or would get it.
    #[inline(always)]
    fn run_of(&self, at: At<'_>) -> usize {
        if self.0.len() > 1 { self.run_among_many(at) } else { 0 }
    }

    fn run_among_many(&self, at: At<'_>) -> usize {
        self.0.get(1..).unwrap_or_default().partition_point(|run| {
            let by_key = || run.entries.first().map_or(Ordering::Less, |first| run.compare(*first, at));
            run.first.cmp(&at.0).then_with(by_key).is_le()
        })
    }
}

impl Run {
    fn new(entries: Vec<Entry>, blocks: Blocks) -> Self {
        let mut run =
            Self { first: Position::default(), density: 0.0, last: Cell::default(), entries, blocks };
        run.measure();
        run
    }

    /// Must follow each change of the positions.
    fn measure(&mut self) {
        if let Some(first) = self.entries.first() {
            self.measure_from(first.position);
        }
    }

    /// As [`Self::measure`], without the cache miss for the first entry.
    fn measure_from(&mut self, first: Position) {
        let Some(last) = self.entries.last() else { return };
        self.last.take();
        self.first = first;
        self.density = self.entries.len() as f32 / (distance(first, last.position).abs() + 1.0);
    }

    /// A run without gaps. It takes the records of these entries from `source`.
    fn packed(mut entries: Vec<Entry>, source: &mut Blocks) -> Self {
        let mut blocks = Blocks::default();
        entries.iter_mut().for_each(|entry| entry.place = source.move_to(entry.place, &mut blocks));
        entries.shrink_to_fit();
        Self::new(entries, blocks)
    }

    fn repack(&mut self) {
        *self = Self::packed(std::mem::take(&mut self.entries), &mut self.blocks);
    }

    #[inline]
    fn compare(&self, Entry { position, place }: Entry, at: At<'_>) -> Ordering {
        position.cmp(&at.0).then_with(|| self.blocks.get(place).0.compare(at.1))
    }

    /// The likely index of a position, from the index of another one.
    #[inline]
    fn estimate(&self, at: Position, (index, there): (usize, Position)) -> usize {
        let steps = (distance(there, at) * self.density) as i32;
        index.saturating_add_signed(steps as isize).min(self.entries.len() - 1)
    }

    /// A better estimate than `index`.
    #[inline]
    fn improve(&self, at: Position, index: usize) -> usize {
        self.entries.get(index).map_or(index, |entry| self.estimate(at, (index, entry.position)))
    }

    /// The index of the first entry with this position or a higher one. The search begins around `near`.
    #[inline]
    fn first_from(&self, at: Position, near: usize) -> usize {
        let is_lower = |entry: &Entry| at > { entry.position };
        let last = self.entries.len().saturating_sub(WINDOW);
        let mut from = near.saturating_sub(WINDOW / 2).min(last);
        for _ in 0..WINDOWS_MAX {
            let Some(window) = self.entries.get(from..).and_then(<[_]>::first_chunk::<WINDOW>) else { break };
            match window.iter().map(|entry| usize::from(is_lower(entry))).sum() {
                0 if from > 0 => from = from.saturating_sub(WINDOW - 1),
                WINDOW if from < last => from = last.min(from + WINDOW - 1),
                lower => return from + lower,
            }
        }
        self.entries.partition_point(is_lower)
    }

    /// As [`Self::first_from`], without an estimate.
    #[inline(never)]
    fn search(&self, at: Position) -> usize {
        let index = self.first_from(at, self.improve(at, self.estimate(at, (0, self.first))));
        self.last.set((at, index));
        index
    }

    /// The index of a record, or the index at which to insert it.
    #[inline(always)]
    fn find(&self, at: At<'_>) -> Result<usize, usize> {
        let index = match self.last.get() {
            (position, index) if position == at.0 => index,
            _ => self.search(at.0),
        };
        match self.entries.get(index).filter(|entry| at.0 == { entry.position }) {
            None => Err(index),
            Some(entry) if self.blocks.get(entry.place).0.is(at.1) => Ok(index),
            Some(_) => self.find_among_equal(at),
        }
    }

    /// As [`Self::find`], if another key has the same position.
    #[cold]
    fn find_among_equal(&self, at: At<'_>) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| self.compare(*entry, at))
    }

    fn insert(&mut self, index: usize, (position, key): At<'_>, record: &[u8], growth: Growth) {
        if growth == Growth::Tight && self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(self.entries.len() / GROWTH_SHARE + 3);
        }
        let place = self.blocks.add(key, record, growth);
        self.entries.insert(index, Entry { position, place });
        self.measure_from(self.first.min(position));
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
        self.measure();
        if self.blocks.is_wasteful() {
            self.repack();
        }
        before
    }
}

/// The signed distance between two positions of one shard.
fn distance(from: Position, to: Position) -> f32 {
    to.0.wrapping_sub(from.0) as i64 as f32
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn prefetch_waits_for_no_lock_and_keeps_none() {
        let [full, busy, empty] = &<[Mutex<Shard>; 3]>::default();
        for number in 0..1_000 {
            full.lock().set((Position(number * number), b""), b"", Growth::Tight);
        }
        let _held = busy.lock();
        for at in [0, 2, 400 * 400, 999 * 999, u64::MAX] {
            for shard in [full, busy, empty] {
                prefetch(&[Position(at)], |_| Some(shard), drop);
                prefetch(&[Position(at); 40], |_| Some(shard), drop);
            }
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
            shard.set((Position(random.u64(..1_000)), b""), &vec![0; random.usize(..300)], Growth::Tight);
        }
        assert!(bytes(&shard) < used(&shard) * 3 / 2, "{} for {}", bytes(&shard), used(&shard));
        for number in (0..1_000).filter(|number| number % 10 != 0) {
            shard.remove((Position(number), b""));
        }
        assert!(bytes(&shard) < used(&shard) * 2, "{} for {}", bytes(&shard), used(&shard));
    }

    #[test]
    fn keys_that_begin_alike_take_less_space() {
        let bytes = |key: fn(u64) -> String| {
            let mut shard = Shard::default();
            for number in 0..1_000 {
                shard.set((Position(number), key(number).as_bytes()), b"", Growth::Tight);
            }
            shard.0.iter().map(|run| run.blocks.bytes()).sum::<usize>()
        };
        let (alike, other) =
            (bytes(|n| format!("customers:open:{n}")), bytes(|n| format!("{n}:customers:open")));
        assert!(alike < other / 2, "{alike} and {other}");
    }

    /// Keys that share nothing, a part of the prefix, its filling, or more than all of it.
    fn key_of(number: u64) -> Vec<u8> {
        let begins: [&[u8]; 7] =
            [b"", b"user", b"user:", b"user:\0\0", b"customers:open:orders:", &[7; 250], &[7; 260]];
        let digits = if number < 7 { String::new() } else { number.to_string() };
        [begins[number as usize % 7], digits.as_bytes()].concat()
    }

    #[test]
    fn shard_behaves_like_an_ordered_map() {
        let even: fn(u64) -> u64 = |key| xxhash_rust::xxh3::xxh3_64(&key.to_le_bytes()) >> 12;
        let spreads = [even, |key| key % 2, |key| 1 << (key % 64), |key| u64::MAX - key.pow(4)];
        for (spread, seed) in spreads.into_iter().zip(0..) {
            let (mut shard, mut map, mut random) = (
                Shard::default(),
                BTreeMap::<(Position, Vec<u8>), Vec<u8>>::new(),
                fastrand::Rng::with_seed(seed),
            );
            for step in 0..40_000 {
                let number = random.u64(..2_000);
                let (position, key) = (Position(spread(number)), key_of(number));
                // Records grow and shrink, also across the limit of short ones.
                let length = [0, 254][random.usize(..2)] + random.usize(..4);
                let (at, record) = ((position, &key[..]), vec![step as u8; length]);
                assert_eq!(shard.get(at), map.get(&(position, key.clone())).map(Vec::as_slice));
                let expected = map.range((position, key.clone())..);
                let got =
                    shard.from(at).map(|(at, key, record)| ((at, [key.begin, key.end].concat()), record));
                assert!(got.take(3).eq(expected.take(3).map(|(at, record)| (at.clone(), &record[..]))));
                // The shard grows first, and is emptied then.
                let (got, expected) = match step < 10_000 && random.u8(..4) > 0 {
                    true => (
                        shard.set(at, &record, [Growth::Tight, Growth::Doubling][seed as usize % 2]),
                        map.insert((position, key), record),
                    ),
                    false => (shard.remove(at), map.remove(&(position, key))),
                };
                assert_eq!(got, expected.map(|record| record.len()));
            }
            assert_eq!(shard.0.is_empty(), map.is_empty());
        }
    }
}
