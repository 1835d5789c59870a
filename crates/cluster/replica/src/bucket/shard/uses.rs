//! When and how often the keys of a strong bucket were used, as far as this node knows.
//!
//! A use changes no record, so the table is in memory, outside the log. Keys are identified by position. The table belongs to the bucket
//! and not to a leader, so elections and splits leave it alone. Nodes exchange and save it as *lists*: for each key its position and its
//! [`Use`], both as 8 bytes in little-endian order.
//!
//! Invariant: the table only orders keys. A key without an entry counts as last used by its last write.
//! Source: the logarithmic counter of Redis, with its default factor and decay time.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use slipring_model::Position;
use slipring_service::keyspace::KeyUsage;

/// The table has this many segments. Each has its own lock, and is pruned and saved as a whole.
pub const USE_SEGMENTS: usize = 256;
/// The lower bound of a segment's limit on keys.
const SEGMENT_KEYS_MIN: usize = 16;
/// The counter of a new key. It is not 0, so that the key has time to gather uses.
const INITIAL_COUNT: u8 = 5;
/// Each step of a counter above [`INITIAL_COUNT`] takes this many uses more than the step before.
const LOG_FACTOR: u64 = 10;
/// A counter loses one step in this time.
const DECAY_MS: u64 = 60_000;

/// The uses of the keys of one bucket.
#[derive(Default)]
pub struct KeyUses {
    /// Absent until the first use.
    segments: OnceLock<Box<[Mutex<Segment>]>>,
    segment_keys_max: AtomicUsize,
    counts_frequency: AtomicBool,
    is_replicated: AtomicBool,
    has_unshared: AtomicBool,
}

/// How a bucket tracks uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct UseTracking {
    /// The most keys in the table. The coldest keys are dropped first.
    pub keys_max: usize,
    /// Whether the bucket has an LFU policy.
    pub counts_frequency: bool,
    /// Whether eviction depends on the uses, so that the other replicas and the next start need them all.
    pub is_replicated: bool,
}

#[derive(Default)]
struct Segment {
    uses: HashMap<Position, Tracked, RandomState>,
    /// The keys whose last use the other replicas have yet to get.
    unshared: Vec<Position>,
    is_unsaved: bool,
    /// The state of the segment's random number generator.
    seed: u64,
}

/// The Unix millisecond of the last use of a key, and in the lowest byte its counter at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Use(u64);

/// A [`Use`], and in the lowest bit whether its key is among the unshared ones.
#[derive(Clone, Copy)]
struct Tracked(u64);

impl Use {
    fn new(at_ms: u64, count: u8) -> Self {
        Self(at_ms << 8 | u64::from(count))
    }

    fn at_ms(self) -> u64 {
        self.0 >> 8
    }

    fn count_at(self, now_ms: u64) -> u8 {
        let steps = (now_ms / DECAY_MS).saturating_sub(self.at_ms() / DECAY_MS);
        (self.0 as u8).saturating_sub(u8::try_from(steps).unwrap_or(u8::MAX))
    }

    /// This record after one more use of its key. `random` decides whether the counter rises.
    fn counted(self, now_ms: u64, random: u64) -> Self {
        let count = self.count_at(now_ms);
        let odds = u64::from(count.saturating_sub(INITIAL_COUNT)) * LOG_FACTOR + 1;
        Self::new(now_ms, count.saturating_add(random.is_multiple_of(odds).into()))
    }

    /// Orders keys by their last use.
    #[must_use]
    pub fn recency(self) -> u64 {
        self.at_ms()
    }

    /// Orders keys by their counters, and then by their last use. All counters decay alike, so the order does not depend on the time.
    #[must_use]
    pub fn frequency(self) -> u64 {
        let count = self.0 & 0xff;
        let spent_at = self.at_ms() / DECAY_MS + count;
        spent_at << 24 | (0xff - count) << 16 | (self.at_ms() % DECAY_MS)
    }
}

impl Tracked {
    fn new(last: Use, is_unshared: bool) -> Self {
        Self(last.0 << 1 | u64::from(is_unshared))
    }

    fn last(self) -> Use {
        Use(self.0 >> 1)
    }

    fn is_unshared(self) -> bool {
        self.0 & 1 == 1
    }
}

impl KeyUses {
    /// Applies the settings of the bucket.
    pub fn configure(&self, tracking: UseTracking) {
        self.segment_keys_max.store(tracking.keys_max / USE_SEGMENTS, Relaxed);
        self.counts_frequency.store(tracking.counts_frequency, Relaxed);
        self.is_replicated.store(tracking.is_replicated, Relaxed);
    }

    /// Whether uses are counted, so that a write must be noted too. Otherwise the timestamp in the written record suffices.
    #[inline]
    pub(crate) fn counts_frequency(&self) -> bool {
        self.counts_frequency.load(Relaxed)
    }

    /// Notes a use of an existing key. With `is_remote`, another node may lead its shard, and must learn of it.
    pub fn note(&self, key: Position, now_ms: u64, is_remote: bool) {
        let must_share = is_remote || self.is_replicated.load(Relaxed);
        let segment = &mut *self.segment(key).lock();
        let first = Use::new(now_ms, INITIAL_COUNT);
        let known = segment.uses.entry(key).or_insert(Tracked::new(first, false));
        let was_unshared = known.is_unshared();
        let mut last = first;
        if self.counts_frequency() {
            // The upper bits of this generator are random enough (Knuth, MMIX).
            segment.seed = segment.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(key.0 | 1);
            last = known.last().counted(now_ms, segment.seed >> 32);
        }
        *known = Tracked::new(last, was_unshared || must_share);
        segment.is_unsaved = true;
        if must_share && !was_unshared {
            segment.unshared.push(key);
            self.has_unshared.store(true, Relaxed);
        }
        self.limit(segment);
    }

    /// Forgets a key that was deleted.
    pub fn forget(&self, key: Position) {
        if self.segments.get().is_some() {
            self.segment(key).lock().uses.remove(&key);
        }
    }

    /// The last use of a key that was last written at `written_ms`.
    #[must_use]
    pub fn last_use(&self, key: Position, written_ms: u64) -> Use {
        let known = self.segments.get().and_then(|_| self.segment(key).lock().uses.get(&key).copied());
        match known.map(Tracked::last) {
            Some(known) if self.counts_frequency() || known.at_ms() > written_ms => known,
            _ => Use::new(written_ms, INITIAL_COUNT),
        }
    }

    /// The use counter or the idle time of a key, as `OBJECT` shows it.
    pub(crate) fn usage(&self, key: Position, written_ms: u64, now_ms: u64) -> KeyUsage {
        let last = self.last_use(key, written_ms);
        if self.counts_frequency() {
            KeyUsage::Frequency(last.count_at(now_ms))
        } else {
            KeyUsage::IdleMs(now_ms.saturating_sub(last.at_ms()))
        }
    }

    /// Whether [`KeyUses::take_unshared`] may find a use.
    #[must_use]
    pub fn has_unshared(&self) -> bool {
        self.has_unshared.load(Relaxed)
    }

    /// The uses that the replicas have yet to get, as one list for each of the bucket's shards.
    #[must_use]
    pub fn take_unshared(&self, shards: u8) -> Vec<Vec<u8>> {
        let mut lists = vec![Vec::new(); shards.into()];
        self.has_unshared.store(false, Relaxed);
        for segment in self.segments.get().into_iter().flatten() {
            let segment = &mut *segment.lock();
            for key in std::mem::take(&mut segment.unshared) {
                if let Some(known) = segment.uses.get_mut(&key)
                    && let Some(list) = lists.get_mut(usize::from(key.shard(shards)))
                {
                    *known = Tracked::new(known.last(), false);
                    append(list, key, known.last());
                }
            }
        }
        lists
    }

    /// The list of all uses in a segment, if it has changed since the last call.
    #[must_use]
    pub fn take_unsaved(&self, number: usize) -> Option<Vec<u8>> {
        let mut segment = self.segments.get()?.get(number)?.lock();
        if !std::mem::take(&mut segment.is_unsaved) {
            return None;
        }
        let mut all: Vec<_> = segment.uses.iter().map(|(key, known)| (*key, known.last())).collect();
        drop(segment);
        all.sort_unstable_by_key(|(key, _)| *key);
        let mut list = Vec::with_capacity(size_of_val(all.as_slice()));
        for (key, last) in all {
            append(&mut list, key, last);
        }
        Some(list)
    }

    /// Adds a list from another node or from the disk. Of two uses of one key, the hotter one stays.
    pub fn merge(&self, list: &[u8]) {
        for [key, last] in list.as_chunks::<8>().0.as_chunks::<2>().0 {
            let key = Position(u64::from_le_bytes(*key));
            let last = Use(u64::from_le_bytes(*last));
            let segment = &mut *self.segment(key).lock();
            match segment.uses.entry(key) {
                Entry::Occupied(known) if self.heat(known.get().last()) >= self.heat(last) => continue,
                Entry::Occupied(mut known) => _ = known.insert(Tracked::new(last, known.get().is_unshared())),
                Entry::Vacant(unknown) => _ = unknown.insert(Tracked::new(last, false)),
            }
            segment.is_unsaved = true;
            self.limit(segment);
        }
    }

    fn heat(&self, last: Use) -> u64 {
        if self.counts_frequency() { last.frequency() } else { last.recency() }
    }

    /// The lowest bits of a position do not depend on the hash tag, so keys with one tag spread over all segments.
    #[inline]
    fn segment(&self, key: Position) -> &Mutex<Segment> {
        let segments = self.segments.get_or_init(|| (0..USE_SEGMENTS).map(|_| Mutex::default()).collect());
        segments.get(key.0 as usize % USE_SEGMENTS).expect("the table has all its segments")
    }

    #[inline]
    fn limit(&self, segment: &mut Segment) {
        let keys_max = self.segment_keys_max.load(Relaxed).max(SEGMENT_KEYS_MIN);
        if segment.uses.len() > keys_max {
            self.prune(segment, keys_max - keys_max / 4);
        }
    }

    /// Keeps the `kept` hottest keys. They go into a new map, because the slots of removed keys would make the old map grow.
    #[cold]
    fn prune(&self, segment: &mut Segment, kept: usize) {
        let mut all: Vec<_> = std::mem::take(&mut segment.uses).into_iter().collect();
        all.select_nth_unstable_by_key(kept, |(key, known)| {
            std::cmp::Reverse((self.heat(known.last()), *key))
        });
        all.truncate(kept);
        segment.uses.extend(all);
        segment.unshared.retain(|key| segment.uses.contains_key(key));
    }
}

fn append(list: &mut Vec<u8>, key: Position, last: Use) {
    list.extend_from_slice(&key.0.to_le_bytes());
    list.extend_from_slice(&last.0.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn table(counts_frequency: bool, is_replicated: bool) -> KeyUses {
        let uses = KeyUses::default();
        uses.configure(UseTracking { keys_max: 100 * USE_SEGMENTS, counts_frequency, is_replicated });
        uses
    }

    #[test]
    fn full_table_keeps_the_keys_in_use() {
        let uses = table(false, false);
        for number in 1..200_000 {
            uses.note(Position(number), NOW_MS + number, false);
            if number % 10_000 == 0 {
                uses.note(Position(0), NOW_MS + number, false);
            }
        }
        let bytes: usize = (0..USE_SEGMENTS).filter_map(|number| uses.take_unsaved(number)).flatten().count();
        assert!(bytes <= 16 * 100 * USE_SEGMENTS);
        assert_eq!([0, 1].map(|key| uses.last_use(Position(key), 7).recency()), [NOW_MS + 190_000, 7]);
    }

    #[test]
    fn counter_rises_and_decays_as_in_redis() {
        let uses = table(true, false);
        let count = |now_ms| match uses.usage(Position(1), NOW_MS, now_ms) {
            KeyUsage::Frequency(count) => count,
            KeyUsage::IdleMs(_) => panic!("the policy counts uses"),
        };
        assert_eq!([count(NOW_MS), count(NOW_MS + 2 * DECAY_MS)], [5, 3]);
        // The manual of Redis expects 10 after 100 uses, 18 after 1,000, and 142 after 100,000.
        for (more, expected) in [(1, 6..=6), (99, 8..=13), (900, 14..=24), (99_000, 125..=165)] {
            for _ in 0..more {
                uses.note(Position(1), NOW_MS, false);
            }
            assert!(expected.contains(&count(NOW_MS)), "{}", count(NOW_MS));
        }
        assert_eq!(count(NOW_MS + 100 * DECAY_MS), count(NOW_MS) - 100);
    }

    #[test]
    fn order_of_frequencies_agrees_with_the_decayed_counters() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..10_000 {
            let [one, other] = [(); 2].map(|()| Use::new(NOW_MS - rng.u64(..9 * DECAY_MS), rng.u8(10..20)));
            let order = |last: Use| (last.count_at(NOW_MS), last.at_ms());
            assert_eq!(one.frequency().cmp(&other.frequency()), order(one).cmp(&order(other)));
        }
    }

    #[test]
    fn replica_gets_each_key_once_and_keeps_the_hotter_use() {
        let (leader, follower) = (table(false, true), table(false, true));
        let keys = [Position(1), Position(u64::MAX)];
        for now_ms in [10, 20] {
            keys.iter().for_each(|key| leader.note(*key, now_ms, false));
        }
        follower.note(keys[1], 30, false);
        let lists = leader.take_unshared(2);
        assert!(lists.iter().all(|list| list.len() == 16) && !leader.has_unshared());
        lists.iter().for_each(|list| follower.merge(list));
        assert_eq!(keys.map(|key| follower.last_use(key, 0).recency()), [20, 30]);
    }

    #[test]
    fn bucket_without_eviction_shares_only_remote_uses() {
        let uses = table(false, false);
        uses.note(Position(1), 10, false);
        uses.note(Position(2), 10, true);
        assert_eq!(uses.take_unshared(1).concat().first_chunk(), Some(&2_u64.to_le_bytes()));
        assert!(uses.take_unshared(1).concat().is_empty());
    }
}
