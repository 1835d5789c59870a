//! A table of entries in flight, by the ids of their messages, with their timers.
//!
//! A timer is only a time in its entry. Nearly all entries end before it, so they pay for no ordered list. The search for due
//! timers reads a shard only if its earliest timer may have come.
//!
//! Invariant: an entry is removed exactly once, and the code that removes it answers its client.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use foldhash::fast::FixedState;
use parking_lot::{Mutex, MutexGuard};
use slipring_model::Moment;
use tokio::sync::Notify;

const SHARDS: usize = 16;
/// The distance between ids. Questions have the odd ones.
const ID_STEP: u64 = 2;
/// A shard keeps the memory for this many entries after a burst.
const SLOTS_KEPT: usize = 256;
const NEVER: Moment = Moment(u64::MAX);

/// The purpose of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A replica is late, so another one may be asked.
    Hedge,
    /// The deadline of the request has passed.
    Deadline,
}

/// Entries in flight.
pub(crate) struct Table<E> {
    shards: [Mutex<Shard<E>>; SHARDS],
    first_id: u64,
    inserted: AtomicU64,
    requests: AtomicUsize,
    first_entry: Notify,
}

struct Shard<E> {
    /// This node chooses the ids, so a fixed hash is safe. It also repeats the order in simulations.
    slots: HashMap<u64, Slot<E>, FixedState>,
    /// No timer is due before this time.
    earliest: Moment,
}

struct Slot<E> {
    entry: E,
    requests: usize,
    hedge: Moment,
    deadline: Moment,
}

impl<E> Table<E> {
    /// The ids of each start begin beyond those of the previous start, so a late reply to that one finds no entry.
    pub(crate) fn new(incarnation: u64) -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::new(Shard { slots: HashMap::default(), earliest: NEVER })),
            first_id: (incarnation << 40) + ID_STEP,
            inserted: AtomicU64::new(0),
            requests: AtomicUsize::new(0),
            first_entry: Notify::new(),
        }
    }

    /// The number of requests in all entries.
    pub(crate) fn len(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// Waits until the table has an entry. May also return for an entry that is gone.
    pub(crate) async fn in_use(&self) {
        if self.len() == 0 {
            self.first_entry.notified().await;
        }
    }

    /// Adds an entry that is shared by the given number of requests, at least one. Returns its id.
    pub(crate) fn insert(&self, requests: usize, entry: E, deadline: Moment) -> u64 {
        let id = self.first_id + ID_STEP * self.inserted.fetch_add(1, Ordering::Relaxed);
        if self.requests.fetch_add(requests, Ordering::Relaxed) == 0 {
            self.first_entry.notify_one();
        }
        self.shard(id).insert(id, Slot { entry, requests, hedge: NEVER, deadline });
        id
    }

    /// Lets `split` move the requests of an entry to new entries, with a function that adds one and returns its id.
    ///
    /// All these entries share one lock. So no reply can find the old entry changed and a new one missing.
    pub(crate) fn split<R>(
        &self,
        id: u64,
        split: impl FnOnce(&mut E, &mut dyn FnMut(E, Moment) -> u64) -> R,
    ) -> Option<R> {
        let mut shard = self.shard(id);
        let mut slot = shard.slots.remove(&id)?;
        let result = split(&mut slot.entry, &mut |entry, deadline| {
            let first = self.inserted.fetch_add(SHARDS as u64, Ordering::Relaxed);
            let mut ids = (first..).map(|number| self.first_id + ID_STEP * number);
            let new =
                ids.find(|new| shard_of(*new) == shard_of(id)).expect("the reserved ids cover all shards");
            // The old entry goes on counting as one request.
            match slot.requests {
                1 => _ = self.requests.fetch_add(1, Ordering::Relaxed),
                _ => slot.requests -= 1,
            }
            shard.insert(new, Slot { entry, requests: 1, hedge: NEVER, deadline });
            new
        });
        shard.insert(id, slot);
        Some(result)
    }

    /// Arms the timer for a late replica. If the entry is gone, this does nothing.
    pub(crate) fn arm_hedge(&self, id: u64, at: Moment) {
        let mut shard = self.shard(id);
        if let Some(slot) = shard.slots.get_mut(&id) {
            slot.hedge = at;
            shard.earliest = shard.earliest.min(at);
        }
    }

    /// Removes an entry. Returns `None` if it is gone.
    pub(crate) fn remove(&self, id: u64) -> Option<E> {
        self.with(id, |_| ((), true))?.1
    }

    /// Runs `change` on an entry under its lock. Removes the entry if `change` returns `true` with its result.
    pub(crate) fn with<R>(
        &self,
        id: u64,
        change: impl FnOnce(&mut E) -> (R, bool),
    ) -> Option<(R, Option<E>)> {
        let mut shard = self.shard(id);
        let (result, is_over) = change(&mut shard.slots.get_mut(&id)?.entry);
        if !is_over {
            return Some((result, None));
        }
        let slot = shard.slots.remove(&id)?;
        self.requests.fetch_sub(slot.requests, Ordering::Relaxed);
        Some((result, Some(slot.entry)))
    }

    /// Removes and returns the timers that are due at `now`, earliest first.
    pub(crate) fn due(&self, now: Moment) -> Vec<(u64, Timer)> {
        let mut due = Vec::new();
        if self.len() > 0 {
            self.shards.iter().for_each(|shard| shard.lock().take_due(now, &mut due));
            due.sort_unstable();
        }
        due.into_iter().map(|(_, id, timer)| (id, timer)).collect()
    }

    /// The ids of all entries, in order.
    pub(crate) fn ids(&self) -> Vec<u64> {
        let of_shard = |shard: &Mutex<Shard<E>>| shard.lock().slots.keys().copied().collect::<Vec<_>>();
        let mut ids: Vec<u64> = self.shards.iter().flat_map(of_shard).collect();
        ids.sort_unstable();
        ids
    }

    fn shard(&self, id: u64) -> MutexGuard<'_, Shard<E>> {
        self.shards.get(shard_of(id)).expect("an index modulo the length is in range").lock()
    }
}

fn shard_of(id: u64) -> usize {
    (id / ID_STEP) as usize % SHARDS
}

impl<E> Shard<E> {
    fn insert(&mut self, id: u64, slot: Slot<E>) {
        self.earliest = self.earliest.min(slot.deadline);
        self.slots.insert(id, slot);
    }

    fn take_due(&mut self, now: Moment, due: &mut Vec<(Moment, u64, Timer)>) {
        if now < self.earliest {
            return;
        }
        self.earliest = NEVER;
        self.slots.shrink_to(SLOTS_KEPT.max(2 * self.slots.len()));
        for (id, slot) in &mut self.slots {
            for (at, timer) in [(&mut slot.hedge, Timer::Hedge), (&mut slot.deadline, Timer::Deadline)] {
                if *at <= now {
                    due.push((std::mem::replace(at, NEVER), *id, timer));
                }
                self.earliest = self.earliest.min(*at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn timers_are_removed_with_their_request() {
        let requests = Table::new(1);
        let ids: Vec<u64> = (0..40).map(|_| requests.insert(1, (), Moment(100))).collect();
        ids.iter().for_each(|id| requests.arm_hedge(*id, Moment(50)));
        for id in ids.iter().take(30) {
            assert!(requests.remove(*id).is_some() && requests.remove(*id).is_none());
        }
        requests.arm_hedge(ids[0], Moment(60));
        assert_eq!((requests.len(), requests.due(Moment(49))), (10, vec![]));
        let due = requests.due(Moment(50));
        assert_eq!(due, ids[30..].iter().map(|id| (*id, Timer::Hedge)).collect::<Vec<_>>());
        assert_eq!([99, 100, 101].map(|now| requests.due(Moment(now)).len()), [0, 10, 0]);
    }

    #[test]
    fn table_is_in_use_from_its_first_entry_to_its_last() {
        let (table, context) = (Table::new(1), &mut Context::from_waker(Waker::noop()));
        for _ in 0..2 {
            let mut in_use = pin!(table.in_use());
            assert!(in_use.as_mut().poll(context).is_pending());
            let id = table.insert(1, (), Moment(1));
            assert!(in_use.poll(context).is_ready() && pin!(table.in_use()).poll(context).is_ready());
            table.remove(id);
        }
    }

    #[test]
    fn shared_entries_count_all_their_requests() {
        let table = Table::new(1);
        let id = table.insert(7, (), Moment(1));
        assert_eq!(table.len(), 7);
        let parts =
            table.split(id, |(), add| [(); 7].map(|()| add((), Moment(2)))).expect("the entry exists");
        assert_eq!(table.len(), 8);
        table.remove(id);
        assert_eq!(table.due(Moment(2)), parts.map(|part| (part, Timer::Deadline)));
        assert!(parts.iter().all(|part| table.remove(*part).is_some()));
        assert_eq!(table.len(), 0);
    }
}
