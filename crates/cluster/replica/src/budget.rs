//! The budget of background work: while the node serves clients, a rest follows each short piece of work. With full
//! rests, the pieces take a set share of the machine's processors, and never more than one processor.
//!
//! By default the rests follow the `pressure` of requests, so the work takes the time that a light load leaves. If the
//! operator has set a cap, a single request is enough for full rests.
//!
//! There are three queues. Each runs one piece at a time.
//! - Recovery of missing or stale copies. The limit of its rests falls while the recovery lasts, so it ends even under
//!   load.
//! - Routine upkeep. While this node recovers, upkeep takes its longest rests.
//! - Removal of expired values. Its share grows with the backlog. It takes a whole processor when a tenth of all keys
//!   has expired.
//!
//! A rest is a multiple of the time that the piece took. So work on a busy machine rests longer, and the limits keep it
//! from stopping.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::pressure::{Demand, Pressure, REQUESTS_MAX};

/// The share of all processors, in percent, that background work keeps under a heavy load if it has no cap.
const DEFAULT_SHARE: u32 = 1;
/// Records that one piece of background work reads or writes. A piece takes some hundred microseconds.
pub const PIECE_RECORDS: usize = 32;
/// Clients count as served until this time after their last request.
const QUIET_AFTER: Duration = Duration::from_millis(250);
/// Shorter rests are added up, because timers are not precise enough for them.
const LEAST_REST: Duration = Duration::from_millis(1);
/// The longest rest of upkeep. Any longer debt is dropped, so one slow piece cannot stop all upkeep.
const LONGEST_REST: Duration = Duration::from_millis(250);
/// The longest rest at the start of a recovery, and the lower bound of this limit. The limit halves after each
/// `HALVED_AFTER` of the recovery. This guarantees about 50 pieces a second at first, and about 400 later.
const RECOVERY_REST: (Duration, Duration) = (Duration::from_millis(20), Duration::from_micros(2_500));
const HALVED_AFTER: Duration = Duration::from_secs(5);
/// The longest rest after a piece of work for a peer that waits.
const ASKED_REST: Duration = Duration::from_millis(10);
/// The longest rest after a piece of work that removes expired values.
const EXPIRY_REST: Duration = Duration::from_millis(20);
/// The backlog, in percent of all keys, at which the removal of expired values takes a whole processor.
const BACKLOG_PERCENT_MAX: u64 = 10;
/// A recovery without a piece of work for this time has ended.
const OVER_AFTER: Duration = Duration::from_secs(1);

/// The purpose of a piece of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// This node restores copies that are missing or stale.
    Recovery,
    /// A peer waits for the result, perhaps because it recovers.
    Asked,
    /// Work that can wait: scrub, periodic exchanges, planned moves, and the removal of leftovers.
    Upkeep,
    /// Removal of expired values or dead cells, with the current backlog.
    Expiry(Backlog),
}

/// The expired values that the node has not removed yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Expired values.
    pub due: u64,
    /// All keys, including those with expired values.
    pub kept: u64,
}

impl Backlog {
    /// The share of one processor, in percent, that the removal of expired values takes. `least` is the share without a
    /// backlog.
    fn share(self, least: u32) -> u32 {
        let most = self.kept.saturating_mul(BACKLOG_PERCENT_MAX) / 100;
        let part = u64::from(100 - least).saturating_mul(self.due.min(most)).checked_div(most);
        // With fewer than 10 keys, any backlog counts as the largest.
        let more = part.unwrap_or(u64::from(100 - least) * self.due.min(1));
        least + u32::try_from(more).unwrap_or(0)
    }
}

/// The three queues, and the load that determines their rests.
pub struct Budget {
    processors: u32,
    /// The share of all processors, in percent, that the operator has set. 0 if there is none.
    cap: AtomicU32,
    urgent: WorkQueue,
    upkeep: WorkQueue,
    expiry: WorkQueue,
    /// The requests since the last piece, up to `REQUESTS_MAX`.
    served: AtomicU32,
    seen: Mutex<Seen>,
}

/// State that all queues share.
#[derive(Default)]
struct Seen {
    /// The end of the last piece, which has reset `served`.
    last_piece: Option<Instant>,
    /// The earliest possible time of the last request.
    last_served: Option<Instant>,
    /// The current recovery of this node: the start of its first piece and the end of its last one.
    recovery: Option<(Instant, Instant)>,
    /// The longest time for which a queue has waited behind requests since the last piece.
    waited: Duration,
    pressure: Pressure,
}

/// A queue that runs pieces of work one at a time, in the order of their arrival.
struct WorkQueue {
    turn: Semaphore,
    account: Mutex<Account>,
}

impl Default for WorkQueue {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), account: Mutex::default() }
    }
}

#[derive(Default)]
struct Account {
    /// Rest that is owed and too short to take on its own.
    owed: Duration,
    /// The end of the rest after the last piece.
    free_at: Option<Instant>,
}

impl Budget {
    /// Creates a budget with a cap of `share` percent of all processors that this process may use. The default share
    /// is no cap, unless [`Budget::set_cap`] makes it one.
    pub fn of_this_machine(share: u32) -> Self {
        let budget = Self::new(share, std::thread::available_parallelism().map_or(1, usize::from));
        budget.set_cap((share != DEFAULT_SHARE).then_some(share));
        budget
    }

    fn new(share: u32, processors: usize) -> Self {
        Self {
            processors: u32::try_from(processors).unwrap_or(u32::MAX),
            cap: AtomicU32::new(share),
            urgent: WorkQueue::default(),
            upkeep: WorkQueue::default(),
            expiry: WorkQueue::default(),
            served: AtomicU32::new(0),
            seen: Mutex::default(),
        }
    }

    /// Limits background work to `percent` of all processors whenever clients are served. With `None`, it slows down
    /// only under load.
    pub fn set_cap(&self, percent: Option<u32>) {
        self.cap.store(percent.map_or(0, |percent| percent.max(1)), Ordering::Relaxed);
    }

    fn cap(&self) -> Option<u32> {
        Some(self.cap.load(Ordering::Relaxed)).filter(|percent| *percent > 0)
    }

    /// The share of one processor that background work takes with full rests, in percent, 1 to 100.
    fn share(&self) -> u32 {
        self.cap().unwrap_or(DEFAULT_SHARE).saturating_mul(self.processors).clamp(1, 100)
    }

    /// The longest time that `work` takes, with its rests, while clients are served without a pause.
    pub fn stretched(&self, work: Duration) -> Duration {
        work * 100 / self.share()
    }

    /// Notes that this node serves a client's request or a part of one.
    #[inline]
    pub fn serves(&self) {
        // Under load the count is usually at its limit, so its cache line stays shared between processors.
        if self.served.load(Ordering::Relaxed) < REQUESTS_MAX {
            self.served.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs one short piece of work when its queue is free. While clients are served, the queue may then rest before
    /// its next piece.
    pub async fn run<R>(&self, class: Class, piece: impl FnOnce() -> R) -> R {
        let queue = match class {
            Class::Recovery | Class::Asked => &self.urgent,
            Class::Upkeep => &self.upkeep,
            Class::Expiry(_) => &self.expiry,
        };
        let _turn = queue.turn.acquire().await.expect("a queue is never closed");
        let free_at = queue.account.lock().free_at;
        if let Some(free_at) = free_at {
            tokio::time::sleep_until(free_at).await;
        }
        let began = Instant::now();
        let result = piece();
        let ended = Instant::now();
        let rest = self.rest(&mut queue.account.lock(), class, (began, ended));
        queue.account.lock().free_at = rest.map(|rest| ended + rest);
        if rest.is_none() {
            // The requests that have queued behind the piece run now.
            tokio::task::yield_now().await;
            if self.served.load(Ordering::Relaxed) > 0 {
                let mut seen = self.seen.lock();
                seen.waited = seen.waited.max(ended.elapsed());
            }
        }
        result
    }

    /// The rest after a piece that took from `began` to `ended`, if one is due.
    fn rest(
        &self,
        account: &mut Account,
        class: Class,
        (began, ended): (Instant, Instant),
    ) -> Option<Duration> {
        let mut seen = self.seen.lock();
        let previous_piece = seen.last_piece.replace(ended);
        let requests = self.served.swap(0, Ordering::Relaxed);
        let demand = Demand { requests, waited: std::mem::take(&mut seen.waited) };
        let elapsed =
            previous_piece.map_or(Duration::MAX, |previous| ended.saturating_duration_since(previous));
        seen.pressure.note(elapsed, demand);
        let has_served = requests > 0;
        if has_served {
            // Requests do not read the clock, so the count may be hours old on a node without background work.
            seen.last_served = previous_piece;
        }
        if class == Class::Recovery {
            seen.recovers((began, ended));
        }
        if !has_served && seen.last_served.is_none_or(|served| ended - served >= QUIET_AFTER) {
            account.owed = Duration::ZERO;
            return None;
        }
        let share = match class {
            Class::Expiry(backlog) => backlog.share(self.share()),
            Class::Recovery | Class::Asked | Class::Upkeep => self.share(),
        };
        let part = if self.cap().is_some() { 1.0 } else { seen.pressure.part_of_rest() };
        account.owed += ((ended - began) * (100 - share) / share).mul_f64(part);
        let longest = match class {
            Class::Recovery => seen.longest_rest(ended),
            Class::Asked => ASKED_REST,
            Class::Upkeep => LONGEST_REST,
            Class::Expiry(_) => EXPIRY_REST,
        };
        if class == Class::Upkeep && seen.is_recovering(ended) {
            account.owed = longest.mul_f64(part);
        }
        let is_due = account.owed >= LEAST_REST;
        is_due.then(|| std::mem::take(&mut account.owed).min(longest))
    }
}

impl Seen {
    /// Notes a piece of a recovery that took from `began` to `ended`.
    fn recovers(&mut self, (began, ended): (Instant, Instant)) {
        let since = self.recovery.filter(|(_, last)| began.saturating_duration_since(*last) < OVER_AFTER);
        self.recovery = Some((since.map_or(began, |(since, _)| since), ended));
    }

    fn is_recovering(&self, now: Instant) -> bool {
        self.recovery.is_some_and(|(_, last)| now.saturating_duration_since(last) < OVER_AFTER)
    }

    fn longest_rest(&self, now: Instant) -> Duration {
        let waited = self.recovery.map_or(Duration::ZERO, |(since, _)| now.saturating_duration_since(since));
        let halvings = u32::try_from(waited.as_secs() / HALVED_AFTER.as_secs()).unwrap_or(u32::MAX);
        let (first, least) = RECOVERY_REST;
        first.checked_div(1_u32.checked_shl(halvings).unwrap_or(u32::MAX)).unwrap_or(least).max(least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: Duration = Duration::from_micros(600);
    const CLASSES: [Class; 3] = [Class::Recovery, Class::Asked, Class::Upkeep];

    fn rests(budget: &Budget, account: &mut Account, at: Instant) -> Option<Duration> {
        budget.rest(account, Class::Upkeep, (at, at + PIECE))
    }

    #[test]
    fn queues_do_not_rest_while_no_client_is_served() {
        let (budget, mut account) = (Budget::new(10, 2), Account::default());
        let now = Instant::now();
        assert_eq!(rests(&budget, &mut account, now), None);
        budget.serves();
        assert_eq!(rests(&budget, &mut account, now), Some(PIECE * 4));
        let soon = now + QUIET_AFTER / 2;
        assert_eq!(
            rests(&budget, &mut account, soon),
            Some(PIECE * 4),
            "clients may send more at any moment"
        );
        for class in CLASSES {
            let late = now + QUIET_AFTER + PIECE;
            assert_eq!(budget.rest(&mut account, class, (late, late + PIECE)), None);
        }
    }

    /// The share of two seconds, in percent, that one queue works beside `per_second` requests a second.
    fn percent_of_work(budget: &Budget, class: Class, per_second: u32) -> u128 {
        let (began, mut account) = (Instant::now(), Account::default());
        let (mut now, mut next_request, mut worked) = (began, began, Duration::ZERO);
        while now < began + Duration::from_secs(2) {
            let ended = now + PIECE;
            while next_request < ended {
                budget.serves();
                next_request += Duration::from_secs(1) / per_second;
            }
            worked += PIECE;
            now = ended + budget.rest(&mut account, class, (now, ended)).unwrap_or_default();
        }
        worked.as_micros() * 100 / (now - began).as_micros()
    }

    fn without_cap() -> Budget {
        let budget = Budget::new(DEFAULT_SHARE, 2);
        budget.set_cap(None);
        budget
    }

    #[test]
    fn work_takes_the_time_that_requests_leave() {
        for class in CLASSES {
            assert_eq!(percent_of_work(&without_cap(), class, 120), 100, "{class:?}");
            assert!(percent_of_work(&without_cap(), class, 5_000) <= 7, "{class:?}");
        }
        assert!(percent_of_work(&without_cap(), Class::Upkeep, 5_000) <= 3);
    }

    #[test]
    fn cap_holds_under_any_load() {
        for per_second in [40, 5_000] {
            for (cap, percent) in [(1, 2), (10, 20)] {
                let budget = without_cap();
                budget.set_cap(Some(cap));
                let worked = percent_of_work(&budget, Class::Upkeep, per_second);
                assert!((percent - 1..=percent).contains(&worked), "{worked} % with a cap of {cap} %");
            }
        }
        assert_eq!([1, 2].map(|share| Budget::of_this_machine(share).cap()), [None, Some(2)]);
    }

    #[test]
    fn request_of_unknown_age_causes_only_one_rest() {
        let (budget, mut account) = (Budget::new(10, 2), Account::default());
        let now = Instant::now();
        for at in [now, now + QUIET_AFTER * 2] {
            budget.serves();
            assert_eq!(rests(&budget, &mut account, at), Some(PIECE * 4));
            assert_eq!(rests(&budget, &mut account, at + PIECE * 5), None);
        }
    }

    #[test]
    fn short_rests_are_added_up_and_long_rests_are_limited() {
        let (budget, mut account) = (Budget::new(60, 1), Account::default());
        let now = Instant::now();
        rests(&budget, &mut account, now);
        budget.serves();
        let each = PIECE * 40 / 60;
        assert_eq!(rests(&budget, &mut account, now), None);
        assert_eq!(rests(&budget, &mut account, now), None);
        assert_eq!(rests(&budget, &mut account, now), Some(each * 3));
        let slow = Budget::new(1, 1);
        let longest = CLASSES.map(|class| {
            slow.serves();
            slow.rest(&mut Account::default(), class, (now, now + QUIET_AFTER))
        });
        assert_eq!(longest, [RECOVERY_REST.0, ASKED_REST, LONGEST_REST].map(Some));
    }

    #[test]
    fn recovery_rests_get_shorter_while_it_lasts() {
        let (budget, mut account) = (Budget::new(1, 1), Account::default());
        let (began, slow) = (Instant::now(), Duration::from_millis(50));
        let mut at = |ms: u64| {
            budget.serves();
            let now = began + Duration::from_millis(ms);
            budget.rest(&mut account, Class::Recovery, (now, now + slow)).map(|rest| rest.as_micros())
        };
        let mut limits = Vec::new();
        for ms in (0..40_000).step_by(500) {
            let limit = at(ms);
            if limits.last() != Some(&limit) {
                limits.push(limit);
            }
        }
        assert_eq!(limits, [Some(20_000), Some(10_000), Some(5_000), Some(2_500)]);
        assert_eq!(at(40_400), Some(2_500), "the recovery goes on");
        assert_eq!(at(41_460), Some(20_000), "a new recovery begins after a second without a piece");
    }

    #[test]
    fn upkeep_rests_longest_while_this_node_itself_recovers() {
        let budget = Budget::new(50, 1);
        let now = Instant::now();
        let upkeep = |now| {
            budget.serves();
            rests(&budget, &mut Account::default(), now)
        };
        budget.serves();
        budget.rest(&mut Account::default(), Class::Asked, (now, now + PIECE));
        assert_eq!(upkeep(now), None, "the rest is too short to take");
        budget.serves();
        budget.rest(&mut Account::default(), Class::Recovery, (now, now + PIECE));
        assert_eq!(upkeep(now), Some(LONGEST_REST));
        assert_eq!(upkeep(now + OVER_AFTER - PIECE), Some(LONGEST_REST));
        assert_eq!(upkeep(now + OVER_AFTER), None, "the recovery has ended");
    }

    #[test]
    fn expiry_share_grows_with_its_backlog_up_to_a_processor() {
        let share = |due, kept| Backlog { due, kept }.share(2);
        let shares = [(0, 1_000), (50, 1_000), (99, 1_000), (100, 1_000), (101, 1_000), (1_000, 1_000)];
        assert_eq!(shares.map(|(due, kept)| share(due, kept)), [2, 51, 99, 100, 100, 100]);
        assert_eq!([share(0, 0), share(0, 9), share(1, 9), share(u64::MAX, u64::MAX)], [2, 2, 100, 100]);
        let (budget, now) = (Budget::new(2, 1), Instant::now());
        let rest = |due| {
            budget.serves();
            let class = Class::Expiry(Backlog { due, kept: 1_000 });
            budget.rest(&mut Account::default(), class, (now, now + PIECE))
        };
        assert_eq!((rest(0), rest(100)), (Some(EXPIRY_REST), None));
        assert_eq!(rest(60), None, "the rest is too short to take");
        assert_eq!(rest(10), Some(PIECE * 89 / 11));
    }

    #[test]
    fn share_counts_all_processors_and_takes_at_most_one() {
        let shares = [(1, 1), (1, 16), (25, 2), (1, 1024), (100, usize::MAX), (1, 0)];
        let percent = shares.map(|(share, processors)| Budget::new(share, processors).share());
        assert_eq!(percent, [1, 16, 50, 100, 100, 1]);
        assert_eq!(Budget::new(1, 2).stretched(Duration::from_secs(9)), Duration::from_secs(450));
    }

    #[tokio::test(start_paused = true)]
    async fn pieces_take_turns_and_recovery_does_not_wait_for_upkeep() {
        let budget = Budget::new(50, 1);
        let order = parking_lot::Mutex::new(Vec::new());
        let work = |class: Class, name: &'static str| {
            let (budget, order) = (&budget, &order);
            async move {
                for _ in 0..2 {
                    budget.serves();
                    budget.run(class, || order.lock().push(name)).await;
                }
            }
        };
        let (upkeep, recovery) = (Class::Upkeep, Class::Recovery);
        tokio::join!(
            work(upkeep, "scrub"),
            work(upkeep, "sweep"),
            work(recovery, "page"),
            work(recovery, "root")
        );
        // The recovery begins after the first piece of upkeep, and ends during the rest after the second.
        let order = order.lock();
        let recovery_pieces = order.iter().take(6).filter(|name| ["page", "root"].contains(name)).count();
        assert_eq!((order.len(), recovery_pieces), (8, 4), "{order:?}");
    }
}
