//! Clients that wait for a change of keys, as the leader of their shard knows them.
//!
//! Waiters stay out of the log. A woken waiter sends an ordinary request, and every waiter does so once a second. So a lost wake-up
//! costs only time. Until that request, or for a few ticks, no other client [may empty the key](AwaitedKeys).
//! This is the waiter's *turn*.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_replica::AwaitedKeys;
use slipring_requests::{ClientMemory, Held};
use slipring_service::keyspace::{Wait, Waiter};

/// A waiter that has not asked again for this many ticks is gone.
const LIFE_TICKS: u64 = 30;
/// A key is reserved for a woken waiter for this many ticks.
const TURN_TICKS: u64 = 3;
/// The memory for one key of a waiter, besides its name. Most of it is a node of the key's set.
const KEY_BYTES: usize = 600;

struct Entry {
    wait: Wait,
    /// The tick of its request.
    tick: u64,
    _memory: Held,
}

pub(crate) struct Waiters {
    /// By the name of a header, and by whether they are exclusive.
    by_key: BTreeMap<(Bytes, bool), BTreeSet<Waiter>>,
    all: BTreeMap<Waiter, Entry>,
    turns: Turns,
    memory: ClientMemory,
    ticks: u64,
}

/// The waiters that a value has woken, and that have not asked again.
#[derive(Default)]
struct Turns {
    by_key: BTreeMap<Bytes, BTreeSet<Waiter>>,
    /// For each waiter, the name of its key and the tick of its wake-up.
    all: BTreeMap<Waiter, (Bytes, u64)>,
    /// Whether the last turn at some key has ended.
    has_freed_key: bool,
}

impl Turns {
    fn end(&mut self, waiter: &Waiter) {
        let Some((name, _)) = self.all.remove(waiter) else { return };
        if self.by_key.get_mut(&name).is_some_and(|waiters| waiters.remove(waiter) && waiters.is_empty()) {
            self.by_key.remove(&name);
            self.has_freed_key = true;
        }
    }
}

impl AwaitedKeys for Waiters {
    fn has_sleeper(&self, name: &Bytes) -> bool {
        [false, true].into_iter().any(|is_exclusive| self.by_key.contains_key(&(name.clone(), is_exclusive)))
    }

    fn has_woken(&self, name: &Bytes) -> bool {
        self.turns.by_key.contains_key(name)
    }
}

impl Waiters {
    pub(crate) fn new(memory: ClientMemory) -> Self {
        Self { by_key: BTreeMap::new(), all: BTreeMap::new(), turns: Turns::default(), memory, ticks: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.turns.all.is_empty()
    }

    pub(crate) fn first_name(&self) -> Option<Bytes> {
        self.by_key.keys().next().map(|(name, _)| name.clone())
    }

    /// Registers a waiter. If the memory budget has no room for it, it gets no wake-up.
    pub(crate) fn add(&mut self, wait: Wait) {
        self.remove(&wait.waiter);
        self.turns.end(&wait.waiter);
        let bytes: usize = wait.names.iter().map(|name| KEY_BYTES + name.len()).sum();
        let mut memory = self.memory.held();
        // Waits on very many keys must leave room for the usual ones.
        if bytes > self.memory.available() / 2 || !memory.try_set(bytes) {
            return;
        }
        for name in &wait.names {
            self.by_key.entry((name.clone(), wait.is_exclusive)).or_default().insert(wait.waiter);
        }
        self.all.insert(wait.waiter, Entry { wait, tick: self.ticks, _memory: memory });
    }

    /// Removes the waiters that a change of a key wakes: all that only read, and the oldest exclusive waiter if the key has a value.
    /// That waiter's own change then wakes the next.
    pub(crate) fn take_woken(&mut self, name: &Bytes, has_value: bool) -> Vec<Waiter> {
        let of = |is_exclusive| self.by_key.get(&(name.clone(), is_exclusive)).into_iter().flatten().copied();
        let woken: Vec<Waiter> = of(false).chain(of(true).take(has_value.into())).collect();
        woken.iter().for_each(|waiter| self.remove(waiter));
        woken
    }

    /// Reserves a key for a waiter that its new value has woken.
    pub(crate) fn begin_turn(&mut self, waiter: Waiter, name: &Bytes) {
        self.turns.all.insert(waiter, (name.clone(), self.ticks));
        self.turns.by_key.entry(name.clone()).or_default().insert(waiter);
    }

    /// Notes that a waiter has asked again.
    pub(crate) fn end_turn(&mut self, waiter: &Waiter) {
        self.turns.end(waiter);
    }

    /// Ends all reservations of a key.
    pub(crate) fn end_turns_at(&mut self, name: &Bytes) {
        for waiter in self.turns.by_key.get(name).cloned().unwrap_or_default() {
            self.turns.end(&waiter);
        }
    }

    /// Whether the requests that have waited for a turn to end should run again.
    pub(crate) fn take_freed_key(&mut self) -> bool {
        std::mem::take(&mut self.turns.has_freed_key)
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        let late = self.turns.all.iter().filter(|(_, (_, tick))| tick + TURN_TICKS <= self.ticks);
        for waiter in late.map(|(waiter, _)| *waiter).collect::<Vec<_>>() {
            self.turns.end(&waiter);
        }
        if self.ticks.is_multiple_of(LIFE_TICKS / 3) {
            let old = self.all.iter().filter(|(_, entry)| entry.tick + LIFE_TICKS < self.ticks);
            old.map(|(waiter, _)| *waiter).collect::<Vec<_>>().iter().for_each(|waiter| self.remove(waiter));
        }
    }

    fn remove(&mut self, waiter: &Waiter) {
        let Some(Entry { wait, .. }) = self.all.remove(waiter) else { return };
        for key in wait.names.into_iter().map(|name| (name, wait.is_exclusive)) {
            if self.by_key.get_mut(&key).is_some_and(|waiters| waiters.remove(waiter) && waiters.is_empty()) {
                self.by_key.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::NodeId;

    use super::*;

    fn wait(since_ms: u64, names: &[&'static str], is_exclusive: bool) -> Wait {
        let waiter = Waiter { since_ms, node: NodeId(Default::default()), number: 0 };
        Wait { waiter, names: names.iter().map(|name| Bytes::from(*name)).collect(), is_exclusive }
    }

    fn woken(waiters: &mut Waiters, name: &'static str, has_value: bool) -> Vec<u64> {
        waiters.take_woken(&name.into(), has_value).iter().map(|waiter| waiter.since_ms).collect()
    }

    #[test]
    fn change_wakes_all_readers_and_the_oldest_taker() {
        let mut waiters = Waiters::new(ClientMemory::new(1 << 20));
        let waits = [
            wait(3, &["a"], true),
            wait(2, &["a", "b"], true),
            wait(4, &["a"], false),
            wait(5, &["a"], false),
        ];
        waits.into_iter().for_each(|wait| waiters.add(wait));
        assert_eq!(woken(&mut waiters, "a", true), [4, 5, 2]);
        assert_eq!(woken(&mut waiters, "b", true), [0; 0], "a woken waiter leaves all its keys");
        assert_eq!(woken(&mut waiters, "a", false), [0; 0]);
        assert_eq!(woken(&mut waiters, "a", true), [3]);
        assert!(waiters.is_empty() && waiters.by_key.is_empty());
    }

    #[test]
    fn wide_waits_stay_within_the_pool_and_leave_room() {
        let memory = ClientMemory::new(12 * KEY_BYTES);
        let mut waiters = Waiters::new(memory.clone());
        (0..9).for_each(|since_ms| waiters.add(wait(since_ms, &["a", "b", "c", "d", "e"], false)));
        waiters.add(wait(9, &["a"], false));
        assert_eq!(woken(&mut waiters, "a", true), [0, 9]);
        assert_eq!(memory.bytes(), 0);
    }

    #[test]
    fn key_is_left_to_woken_waiters_until_all_have_asked_again_or_are_late() {
        let mut waiters = Waiters::new(ClientMemory::new(1 << 20));
        let name = Bytes::from("a");
        let [first, second] = [1, 2].map(|since_ms| wait(since_ms, &["a"], false));
        waiters.begin_turn(first.waiter, &name);
        waiters.begin_turn(second.waiter, &name);
        waiters.end_turn(&first.waiter);
        assert!(waiters.has_woken(&name) && !waiters.take_freed_key());
        waiters.add(second);
        assert!(!waiters.has_woken(&name) && waiters.has_sleeper(&name) && waiters.take_freed_key());

        waiters.begin_turn(first.waiter, &name);
        (0..TURN_TICKS).for_each(|_| waiters.tick());
        assert!(!waiters.has_woken(&name) && waiters.take_freed_key());
    }

    #[test]
    fn waiter_that_stops_asking_is_forgotten() {
        let mut waiters = Waiters::new(ClientMemory::new(1 << 20));
        waiters.add(wait(1, &["a"], true));
        for _ in 0..2 * LIFE_TICKS {
            waiters.add(wait(2, &["a"], true));
            waiters.tick();
        }
        assert_eq!(woken(&mut waiters, "a", true), [2]);
    }
}
