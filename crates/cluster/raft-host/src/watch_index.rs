//! The keys and prefixes that clients watch, each with the last entries that have changed it.
//!
//! The replica looks up each applied key once. So a write wakes only its own watchers, and the others skip its entry unread.
//! A filter stays for a moment after its last request, because its watcher will ask again.
//!
//! Invariant: a filter lists every entry that has a match after its floor. Dropping a filter costs only a search in the log.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use tokio::sync::watch::{Receiver, Sender};

use crate::message::Filter;

/// A filter lists at most this many entries.
const MATCHES_MAX: usize = 8;
/// A filter stays for at least this many ticks after its last request.
const LINGER_TICKS: u8 = 20;
/// Once new filters take this many bytes within `LINGER_TICKS`, all filters without a waiting request are dropped at once.
const LINGER_BYTES_MAX: usize = 1024 * 1024;
/// The bytes that count for a filter besides its key.
const FILTER_BYTES: usize = 512;

#[derive(Default)]
pub(crate) struct WatchIndex {
    /// The revision after the last applied entry.
    revision: u64,
    keys: BTreeMap<Bytes, Matches>,
    /// The prefixes of each length.
    prefixes: BTreeMap<usize, BTreeMap<Bytes, Matches>>,
    ticks: u8,
    new_bytes: usize,
}

struct Matches {
    floor: u64,
    /// The revisions before and after each entry with a match.
    entries: VecDeque<Range<u64>>,
    wake: Sender<()>,
    was_asked: bool,
}

/// The result of a look-up.
pub(crate) struct Skipped {
    /// No change up to this revision has a match.
    pub(crate) revision: u64,
    /// Present if no applied entry is left to read. The receiver is notified at the next match.
    pub(crate) next_match: Option<Receiver<()>>,
}

impl WatchIndex {
    /// Skips the changes after a revision that cannot match a filter.
    pub(crate) fn skip(&mut self, filter: &Filter, after: u64) -> Skipped {
        if self.new_bytes > LINGER_BYTES_MAX {
            self.retain(|matches| matches.wake.receiver_count() > 0);
        }
        let filters = match filter.is_prefix {
            true => self.prefixes.entry(filter.key.len()).or_default(),
            false => &mut self.keys,
        };
        let matches = filters.entry(filter.key.clone()).or_insert_with(|| {
            self.new_bytes += FILTER_BYTES + filter.key.len();
            Matches { floor: self.revision, entries: VecDeque::new(), wake: Sender::new(()), was_asked: true }
        });
        matches.was_asked = true;
        if after < matches.floor {
            return Skipped { revision: after, next_match: None };
        }
        match matches.entries.iter().find(|entry| entry.end > after) {
            Some(entry) => Skipped { revision: after.max(entry.start), next_match: None },
            None => {
                Skipped { revision: after.max(self.revision), next_match: Some(matches.wake.subscribe()) }
            }
        }
    }

    /// Notes the changed keys of an applied entry. `entry` has the revisions before and after it.
    pub(crate) fn note(&mut self, entry: Range<u64>, changed: impl Iterator<Item = impl AsRef<[u8]>>) {
        if std::mem::replace(&mut self.revision, entry.end) != entry.start {
            // The log has begun again, so changes are missing. This wakes all watchers.
            self.retain(|_| false);
        }
        if self.keys.is_empty() && self.prefixes.is_empty() {
            return;
        }
        for key in changed {
            let key = key.as_ref();
            let of_prefixes = self
                .prefixes
                .range_mut(..=key.len())
                .filter_map(|(length, prefixes)| prefixes.get_mut(key.split_at(*length).0));
            for matches in of_prefixes.chain(self.keys.get_mut(key)) {
                matches.add(&entry);
            }
        }
    }

    /// Wakes all watchers, because the shard will have no further change.
    pub(crate) fn wake_all(&mut self) {
        self.retain(|matches| {
            matches.wake.send_replace(());
            true
        });
    }

    /// Drops the filters of watchers that have left.
    pub(crate) fn tick(&mut self) {
        self.ticks = (self.ticks + 1) % LINGER_TICKS;
        if self.ticks == 0 {
            self.retain(|matches| {
                std::mem::take(&mut matches.was_asked) || matches.wake.receiver_count() > 0
            });
        }
    }

    fn retain(&mut self, stays: impl Fn(&mut Matches) -> bool) {
        for filters in self.prefixes.values_mut().chain([&mut self.keys]) {
            filters.retain(|_, matches| stays(matches));
        }
        self.prefixes.retain(|_, prefixes| !prefixes.is_empty());
        self.new_bytes = 0;
    }
}

impl Matches {
    fn add(&mut self, entry: &Range<u64>) {
        if self.entries.back() == Some(entry) {
            return;
        }
        if self.entries.len() == MATCHES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.floor = oldest.end;
        }
        self.entries.push_back(entry.clone());
        self.wake.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(key: &str, is_prefix: bool) -> Filter {
        Filter { key: Bytes::copy_from_slice(key.as_bytes()), is_prefix }
    }

    #[test]
    fn write_wakes_only_its_own_watchers_and_the_others_read_nothing() {
        let mut index = WatchIndex::default();
        let filters: Vec<Filter> =
            (0..3_000).map(|number| filter(&number.to_string(), number % 2 == 0)).collect();
        let waiting: Vec<_> = filters.iter().filter_map(|filter| index.skip(filter, 0).next_match).collect();
        index.note(0..1, ["1235"].into_iter());
        for (number, (filter, receiver)) in filters.iter().zip(waiting).enumerate() {
            let is_match = [12, 1235].contains(&number);
            assert_eq!(receiver.has_changed().ok(), Some(is_match), "{number}");
            assert_eq!(index.skip(filter, 0).revision, u64::from(!is_match), "{number}");
        }
        for _ in 0..2 * LINGER_TICKS {
            index.tick();
        }
        assert!(index.keys.is_empty() && index.prefixes.is_empty());
    }

    #[test]
    fn no_match_is_skipped() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut index = WatchIndex::default();
            let mut log: Vec<&str> = Vec::new();
            let any_key =
                |rng: &mut fastrand::Rng| rng.choice(["", "a", "ab", "abc", "b"]).expect("there are five");
            for _ in 0..200 {
                let before = log.len();
                log.extend((0..rng.usize(..3)).map(|_| any_key(&mut rng)));
                // A replica that fetches all records misses entries.
                if rng.u8(..50) > 0 {
                    index.note(before as u64..log.len() as u64, log.iter().skip(before));
                }
                index.tick();
                let filter = filter(any_key(&mut rng), rng.bool());
                let after = log.len().saturating_sub(rng.usize(..30));
                let until = index.skip(&filter, after as u64).revision as usize;
                assert!(!log[after..until].iter().any(|key| filter.matches(key.as_bytes())), "seed {seed}");
            }
        }
    }
}
