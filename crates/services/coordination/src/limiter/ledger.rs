//! The value of a key: the requests that were counted for it.
//!
//! Each coordinator has a tally, which only this coordinator changes. Concurrent values of a key have different tallies, or older
//! and newer copies of the same one. So their merge has every request once, as the merge of a counter does.
//!
//! The tallies of a token bucket contain work: each request takes the time in which the bucket gains a token. The bucket is full
//! again when its idle time and all work have passed. Of two concurrent idle times the shorter one counts, because neither
//! coordinator knew the work of the other. If the rule changes, the work is converted, so that it stands for as many tokens.
//!
//! Invariant: a ledger never contains less work, or fewer requests in a window, than any coordinator has counted alone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{Actor, planted};
use slipring_service::Cells;

/// The nanoseconds of a millisecond.
pub(crate) const MS: i128 = 1_000_000;
/// A window consists of this many slots. A request counts until its whole slot has left the window.
const SLOTS: u64 = 16;
/// The most lengths of windows that one key has at a time.
const WINDOWS_MAX: usize = 8;

/// The requests of a key, opened for one request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The nanoseconds since the Unix epoch in which the token bucket was full.
    idle: i128,
    tallies: BTreeMap<Owner, Tally>,
    /// The nanoseconds of work for one token, or 0 if they are unknown. This is stored after the other fields, where nodes of
    /// earlier releases do not read it.
    #[serde(skip)]
    interval: i128,
    #[serde(skip)]
    now_ms: u64,
    /// The tally of the coordinator that runs this request.
    #[serde(skip)]
    own: Owner,
}

/// The name of a tally: its coordinator, and the counter of the first write of the tally.
///
/// A coordinator that has lost sight of its tally begins another one. Otherwise an old copy could hide new requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Owner {
    assignment: u64,
    incarnation: u64,
    first: u64,
}

/// The requests that one coordinator has counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Tally {
    /// The counter of the last write of the coordinator. The copy with the greatest one is the newest.
    last: u64,
    /// The work of the token bucket in nanoseconds.
    work: i128,
    slots: BTreeMap<Slot, Count>,
}

/// A part of a sliding window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Slot {
    window_ms: u64,
    number: u64,
}

/// The requests of one slot. Both numbers only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Count {
    taken: u64,
    returned: u64,
}

impl Slot {
    /// The slot of a time.
    fn at(window_ms: u64, now_ms: u64) -> Self {
        Self { window_ms, number: now_ms / Self::length(window_ms) }
    }

    /// The slot that stops counting when the current period of the calendar ends, such as the current hour.
    fn ending_with_period(window_ms: u64, now_ms: u64) -> Self {
        let start_ms = now_ms - now_ms % window_ms.max(1);
        Self { window_ms, number: start_ms.div_ceil(Self::length(window_ms)).saturating_sub(1) }
    }

    fn length(window_ms: u64) -> u64 {
        (window_ms / SLOTS).max(1)
    }

    /// The time from which on the requests of the slot no longer count, in Unix milliseconds.
    pub(crate) fn end_ms(self) -> u64 {
        // Planted bug: the rate limiter counts requests only in the slot of a window in which they came.
        self.number
            .saturating_add(1)
            .saturating_mul(Self::length(self.window_ms))
            .saturating_add(if planted("EndEarly") { 0 } else { self.window_ms })
    }
}

impl Ledger {
    /// The requests in all concurrent values of a key that still count at `now_ms`.
    pub(crate) fn open(cells: &Cells<'_>, now_ms: u64) -> Self {
        let values = cells.siblings().filter_map(Self::read);
        let ledgers = values.map(|ledger| Self { now_ms, ..ledger }.settled());
        // Planted bug: of concurrent counts, the rate limiter keeps only one.
        let merged = match planted("CountOneSide") {
            true => ledgers.last(),
            false => ledgers.reduce(Self::merge),
        };
        let mut ledger = merged.unwrap_or_else(|| Self { now_ms, ..Self::default() }.settled());
        ledger.find_own(cells);
        ledger
    }

    fn read(value: &[u8]) -> Option<Self> {
        let (ledger, rest) = postcard::take_from_bytes::<Self>(value).ok()?;
        Some(Self { interval: postcard::from_bytes::<i128>(rest).unwrap_or(0).max(0), ..ledger })
    }

    fn merge(mut self, mut other: Self) -> Self {
        let interval = self.interval.max(other.interval);
        self.set_interval(interval);
        other.set_interval(interval);
        self.idle = self.idle.min(other.idle);
        for (owner, tally) in other.tallies {
            let known = self.tallies.entry(owner).or_default();
            if tally.last > known.last {
                *known = tally;
            }
        }
        self
    }

    /// Drops the requests that no longer count.
    fn settled(mut self) -> Self {
        let now_ms = self.now_ms;
        // Only a clock that went back makes the idle time longer than all time.
        self.idle = self.idle.min(i128::from(now_ms) * MS);
        // Planted bug: the rate limiter counts requests after the end of their period.
        if !planted("CountForever") {
            self.tallies.values_mut().for_each(|tally| tally.slots.retain(|slot, _| slot.end_ms() > now_ms));
        }
        if self.busy() <= 0 {
            self.tallies.retain(|_, tally| !tally.slots.is_empty());
            self.idle = i128::from(now_ms) * MS - self.work();
        }
        self
    }

    /// Finds the tally that the coordinator continues, or names a new one.
    fn find_own(&mut self, cells: &Cells<'_>) {
        let seen = cells.context();
        // A read has no dot, because it stores nothing.
        let Some(next) = cells.context_after_change().iter().find(|dot| !seen.covers(*dot) && !dot.is_all())
        else {
            return;
        };
        let Actor { assignment, incarnation } = next.actor;
        // Planted bug: after a restart, a coordinator forgets the requests that it counted for the rate limiter before.
        if planted("CountSinceStart") {
            self.tallies
                .retain(|owner, _| owner.assignment != assignment || owner.incarnation == incarnation);
        }
        let last = seen.iter().find(|dot| dot.actor == next.actor).map_or(0, |dot| dot.counter);
        let is_own = |(owner, tally): &(&Owner, &Tally)| {
            (owner.assignment, owner.incarnation, tally.last) == (assignment, incarnation, last)
        };
        let new = Owner { assignment, incarnation, first: next.counter };
        self.own = self.tallies.iter().find(is_own).map_or(new, |(owner, _)| *owner);
        self.own().last = next.counter;
    }

    fn own(&mut self) -> &mut Tally {
        self.tallies.entry(self.own).or_default()
    }

    /// Stores the ledger until all its requests have stopped to count.
    pub(crate) fn store(&self, cells: &mut Cells<'_>) {
        let slots =
            self.tallies.values().filter_map(|tally| tally.slots.keys().map(|slot| slot.end_ms()).max());
        let full_ms = self.now_ms.saturating_add(milliseconds(self.busy()));
        let value = postcard::to_vec(&(self, self.interval)).expect("a ledger is plain data");
        cells.put(value, Some(slots.max().unwrap_or(0).max(full_ms)));
    }

    fn work(&self) -> i128 {
        self.tallies.values().map(|tally| tally.work).fold(0, i128::saturating_add)
    }

    /// The nanoseconds until the token bucket is full again.
    pub(crate) fn busy(&self) -> i128 {
        self.idle.saturating_add(self.work()).saturating_sub(i128::from(self.now_ms) * MS)
    }

    /// The nanoseconds of work for one token, or 0 if they are unknown.
    pub(crate) fn interval(&self) -> i128 {
        self.interval
    }

    /// Converts the work, so that the bucket lacks as many tokens with another interval.
    pub(crate) fn set_interval(&mut self, interval: i128) {
        let before = std::mem::replace(&mut self.interval, interval);
        if before == 0 || before == interval {
            return;
        }
        let busy = converted(self.busy().max(0), before, interval);
        self.tallies.values_mut().for_each(|tally| tally.work = converted(tally.work, before, interval));
        self.idle = (i128::from(self.now_ms) * MS).saturating_sub(self.work().saturating_sub(busy));
    }

    /// Adds work to the token bucket, or takes it back if it is negative.
    pub(crate) fn add_work(&mut self, work: i128) {
        if work < 0 {
            self.idle -= self.busy().min(work.saturating_neg());
        } else {
            let own = self.own();
            own.work = own.work.saturating_add(work);
        }
    }

    /// The requests in each slot of a window, the oldest first. `None` if the key has too many windows of other lengths.
    pub(crate) fn window(&self, window_ms: u64) -> Option<BTreeMap<Slot, u64>> {
        let mut counts: BTreeMap<Slot, Count> = BTreeMap::new();
        for (slot, count) in self.tallies.values().flat_map(|tally| &tally.slots) {
            let sum = counts.entry(*slot).or_default();
            sum.taken = sum.taken.saturating_add(count.taken);
            sum.returned = sum.returned.saturating_add(count.returned);
        }
        let mut lengths: Vec<u64> = counts.keys().map(|slot| slot.window_ms).collect();
        lengths.dedup();
        let is_known = lengths.contains(&window_ms) || lengths.len() < WINDOWS_MAX;
        let counts = counts.into_iter().filter(|(slot, _)| slot.window_ms == window_ms);
        is_known
            .then(|| counts.map(|(slot, count)| (slot, count.taken.saturating_sub(count.returned))).collect())
    }

    /// Counts requests in the current slot of a window.
    pub(crate) fn add_requests(&mut self, window_ms: u64, requests: u64) {
        self.add_to(Slot::at(window_ms, self.now_ms), requests);
    }

    /// Counts requests beyond the limit of a window, until the current period of the calendar ends.
    ///
    /// If they counted for a whole window, a client that always sends too many would never pass again.
    pub(crate) fn add_excess(&mut self, window_ms: u64, requests: u64) {
        self.add_to(Slot::ending_with_period(window_ms, self.now_ms), requests);
    }

    fn add_to(&mut self, slot: Slot, requests: u64) {
        let count = self.own().slots.entry(slot).or_default();
        count.taken = count.taken.saturating_add(requests);
    }

    /// Takes requests of a slot back.
    pub(crate) fn return_requests(&mut self, slot: Slot, requests: u64) {
        let count = self.own().slots.entry(slot).or_default();
        count.returned = count.returned.saturating_add(requests);
    }

    /// The milliseconds until a slot no longer counts.
    pub(crate) fn wait_ms(&self, slot: Slot) -> u64 {
        slot.end_ms().saturating_sub(self.now_ms)
    }
}

/// The work for as many tokens with the interval `to` as `work` is with the interval `from`.
pub(crate) fn converted(work: i128, from: i128, to: i128) -> i128 {
    let (tokens, rest) = (work / from, work % from);
    // With intervals of centuries the product is too large. The part of a token is lost then.
    tokens.saturating_mul(to).saturating_add(rest.checked_mul(to).map_or(0, |product| product / from))
}

/// Rounds up, so that a client that waits this long does not come too early.
pub(crate) fn milliseconds(nanoseconds: i128) -> u64 {
    u64::try_from(nanoseconds.saturating_add(MS - 1) / MS).unwrap_or(u64::MAX)
}
