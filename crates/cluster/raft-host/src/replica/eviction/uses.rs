//! When and how often the keys of a shard were used, in the leader's memory.
//!
//! Keys are known by their positions. Two generations bound the memory: once the current one is full, the previous one is dropped,
//! and with it the keys that were not used meanwhile.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use slipring_model::Position;

/// The keys in one generation, for all shards of a bucket. So many just fit a table of 13 MiB.
const KEYS_MAX: usize = 7 * 64 * 1024;
/// The count of an idle key halves in this time.
const HALF_LIFE_MS: u64 = 5 * 60 * 1000;

pub(in crate::replica) struct Uses {
    current: HashMap<Position, Use, RandomState>,
    previous: HashMap<Position, Use, RandomState>,
    /// Those of the parent shard, which count as a part of the previous generation.
    inherited: Option<Arc<Self>>,
    keys_max: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Use {
    /// The Unix millisecond of the last use.
    pub(super) at_ms: u64,
    count: u16,
}

impl Use {
    /// A key of which only one use is known.
    pub(super) fn once(at_ms: u64) -> Self {
        Self { at_ms, count: 1 }
    }

    /// The number of uses, after their decay.
    pub(super) fn count_at(self, now_ms: u64) -> u16 {
        let halvings = now_ms.saturating_sub(self.at_ms) / HALF_LIFE_MS;
        self.count.unbounded_shr(u32::try_from(halvings).unwrap_or(u32::MAX))
    }
}

impl Uses {
    pub(super) fn new(shards: u8) -> Self {
        Self {
            current: HashMap::default(),
            previous: HashMap::default(),
            inherited: None,
            keys_max: KEYS_MAX / usize::from(shards),
        }
    }

    pub(super) fn get(&self, key: Position) -> Option<Use> {
        let own = self.current.get(&key).or_else(|| self.previous.get(&key));
        own.copied().or_else(|| self.inherited.as_ref()?.get(key))
    }

    /// Ends them, for both halves of the shard to share. Dividing them would hold up the split.
    pub(super) fn bequeath(self) -> Arc<Self> {
        Arc::new(Self { inherited: None, ..self })
    }

    pub(super) fn inherit(&mut self, uses: Arc<Self>) {
        self.inherited = Some(uses);
    }

    pub(super) fn note(&mut self, key: Position, now_ms: u64) {
        let count = self.get(key).map_or(0, |last| last.count_at(now_ms)).saturating_add(1);
        if self.current.len() >= self.keys_max {
            self.previous = std::mem::take(&mut self.current);
            self.inherited = None;
        }
        self.current.insert(key, Use { at_ms: now_ms, count });
    }

    pub(super) fn forget(&mut self, key: Position) {
        self.current.remove(&key);
        self.previous.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_keeps_the_keys_in_use() {
        let mut uses = Uses::new(64);
        for number in 1..30_000 {
            uses.note(Position(number), 1);
            if number % 1_000 == 0 {
                uses.note(Position(0), 1);
            }
        }
        assert!(uses.current.len() + uses.previous.len() <= 2 * uses.keys_max);
        assert!(uses.get(Position(1)).is_none());
        let kept = uses.get(Position(0)).expect("it was in use");
        assert_eq!([0, 1, 99].map(|lives| kept.count_at(1 + lives * HALF_LIFE_MS)), [29, 14, 0]);
    }
}
