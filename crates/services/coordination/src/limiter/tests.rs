//! The limiter on copies of one key, without any node.

use slipring_model::{Actor, Dot, Timestamp};
use slipring_service::{Cell, Cells, Context, Service};

use super::*;

const SECOND: u64 = 1_000;
const NOW: u64 = 1_000_000 * SECOND;

/// The copy of one coordinator.
#[derive(Clone, Default)]
struct Replica {
    bytes: Vec<u8>,
    actor: Actor,
    counter: u64,
}

impl Replica {
    fn new(assignment: u64) -> Self {
        Self { actor: Actor { assignment, incarnation: 1 }, ..Self::default() }
    }

    fn cell(&self) -> Cell<'_> {
        if self.bytes.is_empty() { Cell::default() } else { Cell::decode(&self.bytes).expect("a cell") }
    }

    fn ask(&mut self, now_ms: u64, request: Request) -> Response {
        let context = Context { now_ms, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let dot = Dot { actor: self.actor, counter: self.counter + 1 };
        let stored = self.clone();
        let cell = stored.cell();
        let mut cells = Cells::new(&cell, now_ms).before(dot);
        let response = LIMITER.execute(&context, request, &mut cells);
        if let Some(change) = cells.into_change() {
            self.counter += 1;
            self.bytes.clear();
            cell.clone().changed(&change, dot, Timestamp::from_unix_ms(now_ms)).encode(&mut self.bytes);
        }
        response
    }

    fn take(&mut self, now_ms: u64, rule: Rule, count: i64) -> Verdict {
        match self.ask(now_ms, Request::Take { rule, count }) {
            Response::Judged(verdict) => verdict,
            other => panic!("{other:?}"),
        }
    }

    fn charge(&mut self, now_ms: u64, rule: Rule, cost: u64) -> Verdict {
        match self.ask(now_ms, Request::Charge { rule, cost }) {
            Response::Judged(verdict) => verdict,
            other => panic!("{other:?}"),
        }
    }

    fn receive(&mut self, other: &Self) {
        let mut merged = Vec::new();
        self.cell().merge(other.cell()).encode(&mut merged);
        self.bytes = merged;
    }
}

/// Five requests at once, and one per second.
const BUCKET: Rule = Rule { count: 10, period_ms: 10 * SECOND, algorithm: Algorithm::Bucket { burst: 5 } };
/// Five requests in any 16 seconds.
const WINDOW: Rule = Rule { count: 5, period_ms: 16 * SECOND, algorithm: Algorithm::Window };

#[test]
fn burst_passes_and_then_only_the_rate() {
    let mut key = Replica::new(1);
    for left in (0..5).rev() {
        let verdict = key.take(NOW, BUCKET, 1);
        assert_eq!((verdict.is_allowed, verdict.remaining, verdict.retry_after_ms), (true, left, None));
    }
    let refused = key.take(NOW, BUCKET, 1);
    assert_eq!((refused.is_allowed, refused.limit, refused.remaining), (false, 5, 0));
    assert_eq!((refused.retry_after_ms, refused.reset_after_ms), (Some(SECOND), 5 * SECOND));
    assert!(!key.take(NOW + SECOND - 1, BUCKET, 1).is_allowed);
    assert!(key.take(NOW + SECOND, BUCKET, 1).is_allowed);
    let never = key.take(NOW, BUCKET, 6);
    assert_eq!((never.is_allowed, never.retry_after_ms), (false, None));
}

#[test]
fn window_never_has_more_requests_than_its_limit() {
    let mut key = Replica::new(1);
    assert_eq!(key.take(NOW, WINDOW, 2).remaining, 3);
    assert_eq!(key.take(NOW + 4 * SECOND, WINDOW, 3).remaining, 0);
    let refused = key.take(NOW + 5 * SECOND, WINDOW, 1);
    // A request counts for the window and the rest of its slot of one second.
    assert_eq!(
        (refused.is_allowed, refused.retry_after_ms, refused.reset_after_ms),
        (false, Some(12 * SECOND), 16 * SECOND)
    );
    assert!(!key.take(NOW + 17 * SECOND - 1, WINDOW, 1).is_allowed);
    assert_eq!(key.take(NOW + 17 * SECOND, WINDOW, 1).remaining, 1);
    assert_eq!(key.take(NOW, WINDOW, 6).retry_after_ms, None);
}

#[test]
fn returned_requests_leave_the_latest_ones_in_the_window() {
    let mut key = Replica::new(1);
    key.take(NOW, WINDOW, 3);
    key.take(NOW + 10 * SECOND, WINDOW, 2);
    assert_eq!(key.take(NOW + 10 * SECOND, WINDOW, -3).remaining, 3);
    assert_eq!(key.take(NOW + 18 * SECOND, WINDOW, 0).remaining, 3, "two took place within the window");
}

#[test]
fn requests_of_both_sides_of_a_cut_add_up() {
    for rule in [BUCKET, WINDOW] {
        let (mut one, mut other) = (Replica::new(1), Replica::new(2));
        one.take(NOW, rule, 1);
        other.receive(&one);
        assert!(one.take(NOW, rule, 2).is_allowed && other.take(NOW, rule, 1).is_allowed);
        let mut late = one.clone();
        one.receive(&other);
        other.receive(&late);
        assert_eq!(
            [one.take(NOW, rule, 0).remaining, other.take(NOW, rule, 0).remaining],
            [1, 1],
            "1 + 2 + 1 of 5"
        );
        late.receive(&other);
        late.receive(&other);
        assert_eq!(late.take(NOW, rule, 0).remaining, 1, "an old copy adds nothing");
        // After a restart, the coordinator has another name.
        one.actor.incarnation = 2;
        assert_eq!(one.take(NOW, rule, 1).remaining, 0);
        assert!(!one.take(NOW, rule, 1).is_allowed);
    }
}

#[test]
fn idle_time_of_one_side_forgives_no_work_of_the_other() {
    let (mut one, mut other) = (Replica::new(1), Replica::new(2));
    other.take(NOW, BUCKET, 5);
    // On this side, the bucket was full until now.
    one.take(NOW + 3 * SECOND, BUCKET, 1);
    one.receive(&other);
    assert_eq!(one.take(NOW + 3 * SECOND, BUCKET, 0).remaining, 2, "5 - 3 + 1 of 5");
}

#[test]
fn old_copy_hides_no_new_requests() {
    let (mut one, mut other) = (Replica::new(1), Replica::new(2));
    one.take(NOW, BUCKET, 4);
    other.receive(&one);
    other.take(NOW, BUCKET, 1);
    // Here all requests have expired, so the coordinator begins another tally.
    one.take(NOW + 4 * SECOND, BUCKET, 2);
    one.receive(&other);
    assert_eq!(one.take(NOW + 4 * SECOND, BUCKET, 0).remaining, 2, "5 - 4 + 2 of 5");
}

#[test]
fn clock_that_goes_back_blocks_no_key() {
    let mut key = Replica::new(1);
    key.take(NOW + 3_600 * SECOND, BUCKET, 2);
    assert_eq!(key.take(NOW, BUCKET, 1).remaining, 2);
}

#[test]
fn returned_requests_are_available_again() {
    for rule in [BUCKET, WINDOW] {
        let mut key = Replica::new(1);
        key.take(NOW, rule, 2);
        key.take(NOW + SECOND / 2, rule, 3);
        let verdict = key.take(NOW + SECOND / 2, rule, -4);
        assert_eq!((verdict.is_allowed, verdict.remaining), (true, 4));
        assert_eq!(key.take(NOW + SECOND / 2, rule, i64::MIN).remaining, 5, "never more than the limit");
        assert!(key.take(NOW + SECOND / 2, rule, 5).is_allowed);
        assert_eq!(key.ask(NOW + SECOND, Request::Reset), Response::Reset);
        assert_eq!(key.take(NOW + SECOND, rule, 0).remaining, 5);
    }
}

#[test]
fn extreme_numbers_have_an_answer() {
    let numbers = [0, 1, 1 << 63, u64::MAX];
    for (count, period_ms) in numbers.iter().flat_map(|count| numbers.map(|period_ms| (*count, period_ms))) {
        for algorithm in
            [Algorithm::Window].into_iter().chain(numbers.map(|burst| Algorithm::Bucket { burst }))
        {
            let rule = Rule { count, period_ms, algorithm };
            for now_ms in [0, NOW, u64::MAX] {
                let mut key = Replica::new(1);
                let verdicts =
                    [1, i64::MAX, i64::MAX, i64::MIN, 0].map(|count| key.take(now_ms, rule, count));
                assert_eq!(key.charge(now_ms, rule, u64::MAX).limit, rule.limit());
                assert!(key.take(now_ms, BUCKET, 1).remaining <= 5, "after {rule:?}");
                assert_eq!(verdicts[0].is_allowed, rule.limit() > 0, "{rule:?}");
                assert!(
                    verdicts.iter().all(|verdict| verdict.remaining <= rule.limit()),
                    "{rule:?} {verdicts:?}"
                );
            }
        }
    }
}

#[test]
fn value_of_a_busy_key_stays_small() {
    let mut key = Replica::new(1);
    let rule = Rule { count: u64::MAX, ..WINDOW };
    for number in 0..5_000 {
        key.take(NOW + number * 10, if number % 2 == 0 { rule } else { BUCKET }, 1);
    }
    assert!(key.bytes.len() < 600, "{} bytes", key.bytes.len());
    for length in 1..8 {
        key.take(NOW, Rule { period_ms: length * 100 * SECOND, ..rule }, 1);
    }
    let another = Request::Take { rule: Rule { period_ms: 7, ..rule }, count: 1 };
    assert_eq!(key.ask(NOW, another), Response::TooManyWindows);
}

fn bucket(count: u64, period_ms: u64) -> Rule {
    Rule { count, period_ms, algorithm: Algorithm::Bucket { burst: count } }
}

#[test]
fn count_stays_through_any_changes_of_the_rule() {
    let rates = [(10, 3_600), (1_000, 60), (7, 1), (10_000, 86_400), (100, 86_400), (333, 7)];
    let rules = rates.map(|(count, seconds)| bucket(count, seconds * SECOND));
    for seed in 0..200 {
        let (mut rng, mut key, mut used) = (fastrand::Rng::with_seed(seed), Replica::new(1), 0_u64);
        for _ in 0..30 {
            let (rule, count) = (rng.choice(rules).expect("a rule"), rng.i64(-3..9));
            let after = used.saturating_add_signed(count);
            let is_allowed = after <= rule.count || count < 0;
            used = if is_allowed { after } else { used };
            let verdict = key.take(NOW, rule, count);
            let expected = (is_allowed, rule.count.saturating_sub(used));
            assert_eq!((verdict.is_allowed, verdict.remaining), expected, "seed {seed}");
        }
    }
}

#[test]
fn changed_rule_opens_when_its_refusal_says() {
    let (slow, fast) = (bucket(10, 3_600 * SECOND), bucket(5, 5 * SECOND));
    let busy = bucket(10_000, 10 * SECOND);
    for (before, after, wait_ms) in [(slow, fast, 6 * SECOND), (busy, slow, 9_991)] {
        let mut key = Replica::new(1);
        key.take(NOW, before, before.count.cast_signed());
        assert_eq!(key.take(NOW, after, 1).retry_after_ms, Some(wait_ms));
        assert!(!key.take(NOW + wait_ms - 1, after, 1).is_allowed);
        assert!(key.take(NOW + wait_ms, after, 1).is_allowed);
    }
}

#[test]
fn sides_of_a_cut_with_different_rules_add_up() {
    let (hourly, daily) = (bucket(100, 3_600 * SECOND), bucket(50, 86_400 * SECOND));
    let (mut one, mut other) = (Replica::new(1), Replica::new(2));
    one.take(NOW, hourly, 5);
    other.receive(&one);
    one.take(NOW, hourly, 10);
    other.take(NOW, daily, 20);
    one.receive(&other);
    assert_eq!([one.take(NOW, hourly, 0).remaining, one.take(NOW, daily, 0).remaining], [65, 15]);
}

#[test]
fn charge_counts_beyond_the_limit() {
    for rule in [BUCKET, WINDOW] {
        let mut key = Replica::new(1);
        let verdicts = [3, 3, 4].map(|cost| key.charge(NOW, rule, cost));
        let seen = verdicts.map(|verdict| (verdict.is_allowed, verdict.remaining));
        assert_eq!(seen, [(true, 2), (false, 0), (false, 0)]);
        assert_eq!(key.take(NOW, rule, -7).remaining, 2, "3 + 3 + 4 - 7 of 5");
    }
}

#[test]
fn endless_charges_do_not_shut_a_window_for_good() {
    let mut key = Replica::new(1);
    let times = (0..160).map(|second| NOW + second * SECOND);
    let passed: Vec<u64> = times.filter(|now_ms| key.charge(*now_ms, WINDOW, 2).is_allowed).collect();
    assert!(passed.len() >= 10, "{passed:?}");
    assert!(passed.windows(3).all(|three| three[2] - three[0] >= WINDOW.period_ms), "{passed:?}");
}
