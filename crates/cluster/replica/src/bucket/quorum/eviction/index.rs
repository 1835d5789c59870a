//! The keys of a cache with their sizes, in the order in which the cache gives them up.
//!
//! A key is *new* until it is used again, and *hot* from then on. Each kind has a list in the order of the last use. The key
//! with the oldest use goes first, as in LRU, unless the new keys exceed their share: then the oldest new key goes.
//!
//! The share follows the load. The index remembers the last keys of each kind that it gave up, as *ghosts*. A request for a
//! ghost shows that its kind needs more room. So recent keys get the whole cache, and frequent keys outlast those used once.
//!
//! Source: ARC (Megiddo and Modha, FAST 2003). Its long lists of ghosts lose up to nine points on recent keys, so these are short.

use foldhash::HashMap;
use slipring_model::Position;
use slipring_storage::hint_all;

/// The ghosts of each kind had the limit divided by this.
const GHOST_SHARE: u64 = 10;
/// A request for a ghost changes the share of new keys by this many times its size.
const STEP: u64 = 2;
/// A hot key is stale if the cache took this many times its number of keys since the last use. The load has changed then, and
/// the ghosts may not show it: new keys are needed long after they went.
const STALE_TURNS: u64 = 3;
/// A hot key keeps its place until the cache took its number of keys divided by this. So most reads change nothing.
const FRESH_SHARE: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum List {
    New,
    Hot,
    NewGhosts,
    HotGhosts,
}

const LISTS: [List; 4] = [List::New, List::Hot, List::NewGhosts, List::HotGhosts];

/// A key in a ring of entries. The first entries are the heads of the rings, one for each list.
#[derive(Clone, Copy)]
struct Entry {
    position: Position,
    bytes: u64,
    older: u32,
    newer: u32,
    /// The clock at the last use.
    used: u32,
    list: List,
    /// Whether a client has asked for this ghost.
    is_missed: bool,
}

/// The index of some keys.
pub(super) struct Index {
    places: HashMap<Position, u32>,
    entries: Vec<Entry>,
    /// The places of removed entries.
    unused: Vec<u32>,
    /// The bytes and the number of keys of each list.
    sums: [(u64, u64); 4],
    limit: u64,
    /// The bytes up to which new keys are treated like hot ones.
    new_share: u64,
    /// Counts the keys that the index took, and wraps around.
    clock: u32,
}

impl List {
    fn is_resident(self) -> bool {
        matches!(self, Self::New | Self::Hot)
    }
}

impl Index {
    pub(super) fn new(limit: u64) -> Self {
        let head = |list| {
            let (position, place) = (Position(0), list as u32);
            Entry { position, bytes: 0, older: place, newer: place, used: 0, list, is_missed: false }
        };
        let (places, entries) = (HashMap::default(), LISTS.map(head).into());
        Self { places, entries, unused: Vec::new(), sums: [(0, 0); 4], limit, new_share: limit, clock: 0 }
    }

    /// The sum of the sizes of all keys.
    pub(super) fn bytes(&self) -> u64 {
        self.sum(List::New).0 + self.sum(List::Hot).0
    }

    /// The size of a key, unless it was given up.
    #[inline(always)]
    pub(super) fn size(&self, position: Position) -> Option<u64> {
        self.find(position).filter(|(_, entry)| entry.list.is_resident()).map(|(_, entry)| entry.bytes)
    }

    /// Prefetches the entry of a key, and returns its place.
    #[inline]
    pub(super) fn prefetch(&self, position: Position) -> Option<u32> {
        let place = *self.places.get(&position)?;
        hint_all(self.entry(place));
        Some(place)
    }

    /// Prefetches the entries that change if a use moves the entry at this place.
    #[inline]
    pub(super) fn prefetch_neighbours(&self, place: u32) {
        let entry = self.entry(place);
        if self.heeds_use_of(entry) {
            hint_all(self.entry(entry.older));
            hint_all(self.entry(entry.newer));
        }
    }

    /// Whether [`Self::note_use`] would change anything.
    pub(super) fn heeds_use(&self, position: Position) -> bool {
        self.find(position).is_some_and(|(_, entry)| self.heeds_use_of(&entry))
    }

    #[inline]
    fn heeds_use_of(&self, entry: &Entry) -> bool {
        match entry.list {
            List::New => true,
            List::Hot => self.age(entry) > self.keys() / FRESH_SHARE,
            List::NewGhosts | List::HotGhosts => !entry.is_missed,
        }
    }

    /// Notes a request for a key, whether the cache has it or not.
    pub(super) fn note_use(&mut self, position: Position) {
        let Some((place, entry)) = self.find(position) else { return };
        if entry.list.is_resident() {
            self.unlink(place);
            self.link(place, List::Hot);
        } else if !std::mem::replace(&mut self.entry_mut(place).is_missed, true) {
            // A share far above the size of the new keys would take long to have an effect.
            let share = self.new_share.min(self.sum(List::New).0 + self.limit / GHOST_SHARE);
            self.new_share = match entry.list {
                List::NewGhosts => share + STEP * entry.bytes,
                _ => share.saturating_sub(STEP * entry.bytes),
            };
        }
    }

    /// Sets the size of a key; 0 removes it. Adds the keys that have to go to `given_up`.
    pub(super) fn set(&mut self, position: Position, bytes: u64, given_up: &mut Vec<Position>) {
        let known = self.find(position).map(|(place, entry)| {
            self.remove(place);
            entry
        });
        if bytes == 0 {
            return;
        }
        if bytes > self.limit {
            return given_up.push(position);
        }
        self.shrink_to(self.limit - bytes, given_up);
        if !known.is_some_and(|known| known.list.is_resident()) {
            self.clock = self.clock.wrapping_add(1);
        }
        let is_hot = known.is_some_and(|known| known.list == List::Hot || known.is_missed);
        let entry = Entry { position, bytes, older: 0, newer: 0, used: 0, list: List::New, is_missed: false };
        let place = self.unused.pop().unwrap_or_else(|| {
            self.entries.push(entry);
            u32::try_from(self.entries.len() - 1).expect("a part of a cache has fewer keys")
        });
        *self.entry_mut(place) = entry;
        self.places.insert(position, place);
        self.link(place, if is_hot { List::Hot } else { List::New });
    }

    /// Sets the limit. Adds the keys that have to go to `given_up`.
    pub(super) fn set_limit(&mut self, bytes: u64, given_up: &mut Vec<Position>) {
        self.limit = bytes;
        self.shrink_to(bytes, given_up);
    }

    fn shrink_to(&mut self, bytes: u64, given_up: &mut Vec<Position>) {
        while self.bytes() > bytes {
            let (list, ghosts) = match self.gives_up_hot() {
                true => (List::Hot, List::HotGhosts),
                false => (List::New, List::NewGhosts),
            };
            let place = self.oldest(list);
            given_up.push(self.entry(place).position);
            self.unlink(place);
            self.link(place, ghosts);
            while self.sum(ghosts).0 > self.limit / GHOST_SHARE {
                self.remove(self.oldest(ghosts));
            }
        }
    }

    /// Whether the oldest hot key goes next, and not the oldest new one.
    fn gives_up_hot(&mut self) -> bool {
        let age = |list| (self.sum(list).1 > 0).then(|| self.age(self.entry(self.oldest(list))));
        let (new, hot, new_bytes) = (age(List::New), age(List::Hot), self.sum(List::New).0);
        if hot > new && hot > Some(STALE_TURNS * self.keys()) {
            self.new_share = self.new_share.max(new_bytes);
        }
        hot > new && new_bytes <= self.new_share
    }

    pub(super) fn keys(&self) -> u64 {
        self.sum(List::New).1 + self.sum(List::Hot).1
    }

    fn age(&self, entry: &Entry) -> u64 {
        self.clock.wrapping_sub(entry.used).into()
    }

    #[inline(always)]
    fn find(&self, position: Position) -> Option<(u32, Entry)> {
        self.places.get(&position).map(|place| (*place, *self.entry(*place)))
    }

    /// The ring goes from the newest entry over the head to the oldest one.
    fn oldest(&self, list: List) -> u32 {
        self.entry(list as u32).newer
    }

    fn remove(&mut self, place: u32) {
        self.unlink(place);
        let position = self.entry(place).position;
        self.places.remove(&position);
        self.unused.push(place);
    }

    /// Makes an entry the newest one of a list.
    fn link(&mut self, place: u32, list: List) {
        let head = list as u32;
        let older = std::mem::replace(&mut self.entry_mut(head).older, place);
        self.entry_mut(older).newer = place;
        let entry = Entry { older, newer: head, used: self.clock, list, ..*self.entry(place) };
        *self.entry_mut(place) = entry;
        let (bytes, keys) = self.sum(list);
        self.set_sum(list, (bytes + entry.bytes, keys + 1));
    }

    fn unlink(&mut self, place: u32) {
        let entry = *self.entry(place);
        self.entry_mut(entry.older).newer = entry.newer;
        self.entry_mut(entry.newer).older = entry.older;
        let (bytes, keys) = self.sum(entry.list);
        self.set_sum(entry.list, (bytes - entry.bytes, keys - 1));
    }

    fn entry(&self, place: u32) -> &Entry {
        self.entries.get(place as usize).expect("each place has an entry")
    }

    fn entry_mut(&mut self, place: u32) -> &mut Entry {
        self.entries.get_mut(place as usize).expect("each place has an entry")
    }

    fn sum(&self, list: List) -> (u64, u64) {
        *self.sums.get(list as usize).expect("each list has a sum")
    }

    fn set_sum(&mut self, list: List, sum: (u64, u64)) {
        *self.sums.get_mut(list as usize).expect("each list has a sum") = sum;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const KEYS: u64 = 500;
    const STEPS: u64 = 15_000;

    #[derive(Clone, Copy)]
    enum Request {
        Write(u64),
        Read(u64),
        /// A read, and a write if it misses.
        Fetch(u64),
    }

    /// The exact order of use.
    #[derive(Default)]
    struct Lru {
        uses: BTreeMap<u64, usize>,
        keys: BTreeMap<usize, u64>,
    }

    impl Lru {
        fn touch(&mut self, key: u64, now: usize) {
            self.uses.insert(key, now).and_then(|before| self.keys.remove(&before));
            self.keys.insert(now, key);
            if self.keys.len() as u64 > KEYS {
                self.keys.pop_first().and_then(|(_, oldest)| self.uses.remove(&oldest));
            }
        }
    }

    /// The percent of the reads in the second half of a load that the index answers, minus those that LRU answers.
    fn lead(load: &[Request]) -> i64 {
        let (mut index, mut lru, mut lead, mut reads) = (Index::new(KEYS * 100), Lru::default(), 0, 0);
        for (now, request) in load.iter().enumerate() {
            let (Request::Write(key) | Request::Read(key) | Request::Fetch(key)) = *request;
            let hits = [index.size(Position(key)).is_some(), lru.uses.contains_key(&key)];
            let writes = !matches!(request, Request::Read(_));
            if index.heeds_use(Position(key)) {
                index.note_use(Position(key));
            }
            if writes && !hits[0] {
                index.set(Position(key), 100, &mut Vec::new());
            }
            if writes || hits[1] {
                lru.touch(key, now);
            }
            if now > load.len() / 2 && !matches!(request, Request::Write(_)) {
                (lead, reads) = (lead + i64::from(hits[0]) - i64::from(hits[1]), reads + 1);
            }
        }
        100 * lead / reads
    }

    /// A number from 0 to 1 that depends on two others.
    fn random(step: u64, turn: u64) -> f64 {
        (Position::of(&(step * 8 + turn).to_le_bytes()).0 >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The logarithm of the rank is uniform, as in Zipf's law.
    fn zipf() -> Vec<Request> {
        (0..STEPS).map(|step| Request::Fetch((10.0 * KEYS as f64).powf(random(step, 0)) as u64)).collect()
    }

    /// Each step writes a key, and then reads keys that are this many steps old.
    fn recent(reads: u64, read: impl Fn(u64) -> Request, age: impl Fn(f64) -> f64) -> Vec<Request> {
        let step = |key: u64| {
            let older = (0..reads).map(|turn| read(key - (age(random(key, turn)) * KEYS as f64) as u64));
            [Request::Write(key)].into_iter().chain(older).collect::<Vec<_>>()
        };
        (1 << 20..(1 << 20) + STEPS).flat_map(step).collect()
    }

    #[test]
    fn frequent_keys_hit_more_often_than_with_lru() {
        let lead = lead(&zipf());
        assert!(lead >= 3, "{lead}");
    }

    #[test]
    fn recent_keys_hit_as_often_as_with_lru_after_any_load() {
        let loads = [
            recent(1, Request::Read, |_| 0.25),
            recent(1, Request::Read, |_| 0.45),
            recent(4, Request::Read, |random| random / 2.0),
            recent(4, Request::Fetch, |random| random),
            recent(4, Request::Fetch, |random| -0.3 * (1.0 - random).ln()),
        ];
        for (number, load) in loads.into_iter().enumerate() {
            let leads = [lead(&load), lead(&[zipf(), load].concat())];
            assert!(leads.iter().all(|lead| *lead >= -1), "load {number}: {leads:?}");
        }
    }

    proptest! {
        #[test]
        fn sizes_equal_a_map_and_keep_the_limit(steps in prop::collection::vec((0..8_u8, 0..30_u64, 0..60_u64), 0..200)) {
            let (mut index, mut model, mut limit) = (Index::new(300), BTreeMap::new(), 300);
            for (kind, key, bytes) in steps {
                let (position, mut given_up) = (Position(key), Vec::new());
                match kind {
                    0 => {
                        limit = bytes * 10;
                        index.set_limit(limit, &mut given_up);
                    }
                    1..4 => index.note_use(position),
                    _ => {
                        model.insert(position, bytes);
                        index.set(position, bytes, &mut given_up);
                        prop_assert_eq!(given_up.contains(&position), bytes > limit);
                    }
                }
                prop_assert!(given_up.iter().all(|position| model.remove(position).is_some()));
                model.retain(|_, bytes| *bytes > 0);
                prop_assert!((0..30).map(Position).all(|at| index.size(at) == model.get(&at).copied()));
                prop_assert!(index.bytes() == model.values().sum::<u64>() && index.bytes() <= limit);
            }
        }
    }
}
