//! Stalls of this node: its process stood still, or its disk hangs.
//!
//! A request that has waited in a socket during a stall looks new when the node reads it. But its client may have given up, and
//! may have written a newer value through another node. So the gateways reject the writes that they find after a pause, unless
//! this is the only node and the client still waits. Reads and waiters replace nothing, so they are only late.
//!
//! Invariant: a pause is seen from its very end, also before the task that looks for it has run.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use slipring_model::{Error, Moment};

/// The interval at which the node notes that it runs, after a pause.
pub const STALL_TICK: Duration = Duration::from_millis(50);
/// After a pause, requests count as old for this many ticks. The ticks of a busy node take longer, as does its reading.
const WAKING_TICKS: u32 = 4;

/// The numbers of a node's stalls so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StallCounts {
    /// Pauses of its process.
    pub pauses: u64,
    /// Times that its disk began to hang.
    pub hangs: u64,
}

/// The stalls of one node.
pub struct Stalls {
    /// If the next tick has not come at this moment, the process has paused. 0 before the first tick.
    tick_due: AtomicU64,
    waking_ticks: AtomicU32,
    /// The longest time between two ticks. Its lock orders the changes of the two fields above.
    gap_max: Mutex<Duration>,
    is_only_node: AtomicBool,
    is_disk_hung: AtomicBool,
    pauses: Counter,
    hangs: Counter,
    refusals: Counter,
}

impl Stalls {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        Self {
            tick_due: AtomicU64::new(0),
            waking_ticks: AtomicU32::new(0),
            gap_max: Mutex::default(),
            is_only_node: AtomicBool::new(false),
            is_disk_hung: AtomicBool::new(false),
            pauses: counter(
                "pauses",
                "Times that the process stood still for longer than a request may take",
            ),
            hangs: counter("disk_hangs", "Times that the disk began to hang"),
            refusals: counter(
                "requests_stalled",
                "Requests refused because they may have waited through a stall",
            ),
        }
    }

    /// Notes that the node runs. It has paused if the next call comes more than `patience` late.
    pub fn tick(&self, now: Moment, patience: Duration) {
        self.notice(now);
        let mut gap_max = self.gap_max.lock();
        *gap_max = patience + STALL_TICK;
        let left = self.waking_ticks.load(Ordering::Acquire).saturating_sub(1);
        self.waking_ticks.store(left, Ordering::Release);
        self.tick_due.fetch_max(now.after(*gap_max).0, Ordering::Release);
    }

    /// Whether a pause has just ended, so that sockets may still have requests and replies from its time. The counts include that
    /// pause afterwards.
    #[must_use]
    #[inline]
    pub fn is_waking(&self, now: Moment) -> bool {
        self.notice(now);
        self.waking_ticks.load(Ordering::Acquire) > 0
    }

    #[inline]
    fn notice(&self, now: Moment) {
        if self.is_overdue(now) {
            self.count_pause(now);
        }
    }

    #[inline]
    fn is_overdue(&self, now: Moment) -> bool {
        (1..now.0).contains(&self.tick_due.load(Ordering::Acquire))
    }

    #[cold]
    fn count_pause(&self, now: Moment) {
        let gap_max = self.gap_max.lock();
        if !self.is_overdue(now) {
            return;
        }
        // The overdue tick comes at once.
        self.waking_ticks.store(WAKING_TICKS + 1, Ordering::Release);
        self.pauses.inc();
        // The moment moves last, so a thread that does not get here sees the other changes.
        self.tick_due.store(now.after(*gap_max).0, Ordering::Release);
        drop(gap_max);
        tracing::warn!(
            "this process stood still for longer than a request may take; it rejects the writes that could replace newer ones"
        );
    }

    /// Notes whether all writes to this node's data pass through this node.
    pub fn set_only_node(&self, is_only_node: bool) {
        self.is_only_node.store(is_only_node, Ordering::Release);
    }

    /// Whether no other node can have taken a newer write during a pause.
    #[must_use]
    pub fn is_only_node(&self) -> bool {
        self.is_only_node.load(Ordering::Acquire)
    }

    /// The stalls of each kind so far.
    #[must_use]
    #[inline]
    pub fn counts(&self) -> StallCounts {
        StallCounts { pauses: self.pauses.get(), hangs: self.hangs.get() }
    }

    /// Notes whether the disk hangs. Returns whether that has changed.
    pub fn set_disk_hung(&self, is_hung: bool) -> bool {
        let has_changed = self.is_disk_hung.swap(is_hung, Ordering::AcqRel) != is_hung;
        if has_changed && is_hung {
            self.hangs.inc();
        }
        has_changed
    }

    /// Whether the disk hangs.
    #[must_use]
    #[inline]
    pub fn is_disk_hung(&self) -> bool {
        self.is_disk_hung.load(Ordering::Acquire)
    }

    /// The number of stalls so far.
    #[must_use]
    #[inline]
    pub fn count(&self) -> u64 {
        self.pauses.get() + self.hangs.get()
    }

    /// Checks that requests have not waited through a stall. `before` is the count when the first of them was read.
    ///
    /// # Errors
    /// `Unavailable`: they may have.
    #[inline]
    pub fn check(&self, before: u64, now: Moment) -> Result<(), Error> {
        if self.is_waking(now) || self.count() != before { Err(self.refuse()) } else { Ok(()) }
    }

    /// Counts a write that is rejected after a stall, and returns its error.
    #[cold]
    #[must_use]
    pub fn refuse(&self) -> Error {
        self.refusals.inc();
        Error::unavailable(
            "this node stood still, so the request may be older than its time limit; nothing was done: send it again",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(2);

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000)
    }

    #[test]
    fn pause_is_seen_before_its_tick_and_for_some_ticks() {
        let stalls = Stalls::register(&mut Registry::default());
        stalls.tick(at(0), PATIENCE);
        assert!(stalls.check(0, at(2_000)).is_ok());
        assert!(stalls.check(0, at(5_000)).is_err());
        for tick in 0..u64::from(WAKING_TICKS) {
            stalls.tick(at(5_000 + 50 * tick), PATIENCE);
            assert!(stalls.check(stalls.count(), at(5_200)).is_err());
        }
        stalls.tick(at(5_200), PATIENCE);
        assert!(stalls.check(stalls.count(), at(5_200)).is_ok());
        assert!(stalls.check(0, at(5_200)).is_err(), "it was read before the pause");
    }

    #[test]
    fn pause_counts_once_whoever_sees_it_first() {
        let stalls = Stalls::register(&mut Registry::default());
        assert!(!stalls.is_waking(at(9_000)), "a slow start is no pause");
        stalls.tick(at(9_000), PATIENCE);
        assert!(stalls.is_waking(at(15_000)));
        // This tick has read the clock before the pause.
        stalls.tick(at(9_050), PATIENCE);
        stalls.tick(at(15_001), PATIENCE);
        assert_eq!(stalls.counts(), StallCounts { pauses: 1, hangs: 0 });
    }

    #[test]
    fn hung_disk_ends_only_requests_that_were_read_before() {
        let stalls = Stalls::register(&mut Registry::default());
        assert!(stalls.set_disk_hung(true) && !stalls.set_disk_hung(true));
        assert!(stalls.check(0, at(0)).is_err() && stalls.check(stalls.count(), at(0)).is_ok());
    }
}
