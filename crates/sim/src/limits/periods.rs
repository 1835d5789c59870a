//! Short periods, which end during a run: requests count for one period, and then others pass in their place.

use bytes::Bytes;
use slipring_coordination::limiter::{Algorithm, LIMITER, Limiter, Request, Rule};

use super::{COPIES, Turn, take};
use crate::guest::GuestFactory;
use crate::kit::{Exchange, Scenario, Simulation};

const PERIOD_MS: u64 = 4_000;
const LIMIT: u64 = 20;
/// The most by which the times of two hosts differ.
const CLOCKS_MS: u64 = 1_500;
/// A request without an answer may be counted until this time has passed.
const UNANSWERED_MS: u64 = 3_000;

struct Periods;

/// The clients and the rules, for a run.
pub(crate) fn guests() -> GuestFactory {
    Simulation::of(Periods).guests()
}

/// The rule of a key: even ones have a token bucket, and odd ones a window.
fn rule(key: u8) -> Rule {
    let algorithm =
        if key.is_multiple_of(2) { Algorithm::Bucket { burst: LIMIT } } else { Algorithm::Window };
    Rule { count: LIMIT, period_ms: PERIOD_MS, algorithm }
}

impl Scenario for Periods {
    type Service = Limiter;

    fn service(&self) -> &'static Limiter {
        &LIMITER
    }

    fn request(&self, rng: &mut fastrand::Rng) -> (Bytes, Request) {
        let key = rng.u8(..4);
        take(key, rule(key), rng.i64(0..3))
    }

    fn last_requests(&self) -> Vec<(Bytes, Request)> {
        (0..4).map(|key| take(key, rule(key), 0)).collect()
    }

    fn check(&self, history: &[Exchange<Limiter>]) -> Result<(), String> {
        (0..4_u8).try_for_each(|key| {
            let of_key = history.iter().filter(|exchange| exchange.key[..] == [key]);
            check_key(&of_key.map(Turn::of).collect::<Vec<_>>(), key.is_multiple_of(2))
        })
    }
}

/// Checks that each request counts for one period, and not much longer.
fn check_key(turns: &[Turn], is_bucket: bool) -> Result<(), String> {
    for turn in turns {
        let Some((at_ms, Some(verdict))) = turn.told else { continue };
        let sum = |is_in: &dyn Fn(&Turn) -> bool| {
            turns.iter().filter(|other| is_in(other)).map(|other| other.count.unsigned_abs()).sum::<u64>()
        };
        // A window forgets whole slots. Coordinators that are cut off from each other may fill a bucket once for each copy.
        let counts_ms = if is_bucket { PERIOD_MS * COPIES } else { PERIOD_MS / 16 * 17 };
        let recent = sum(&|other| {
            let until_ms = other.told.map_or(other.asked_ms + UNANSWERED_MS, |(at_ms, _)| at_ms);
            other.may_count() && other.asked_ms <= at_ms && until_ms + counts_ms + CLOCKS_MS >= turn.asked_ms
        });
        if verdict.remaining + recent < LIMIT {
            let left = verdict.remaining;
            return Err(format!(
                "at {at_ms} ms {left} of {LIMIT} remain, but only {recent} requests are recent"
            ));
        }
        let before =
            sum(&|other| other.is_counted(turn.asked_ms) && other.asked_ms + PERIOD_MS >= at_ms + CLOCKS_MS);
        let count = turn.count.unsigned_abs();
        // A bucket gains tokens during the period.
        if !is_bucket && verdict.is_allowed && before + count > LIMIT {
            return Err(format!(
                "at {at_ms} ms {count} requests passed after {before} of {LIMIT} in one period"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use slipring_coordination::limiter::Verdict;
    use slipring_model::Bug;

    use super::*;
    use crate::run::{Options, find_failure_with};

    fn turn(count: i64, asked_ms: u64, remaining: u64) -> Turn {
        let (retry_after_ms, reset_after_ms) = (None, 0);
        let verdict = Verdict { is_allowed: true, limit: LIMIT, remaining, retry_after_ms, reset_after_ms };
        Turn { count, asked_ms, told: Some((asked_ms + 1, Some(verdict))), is_last: false }
    }

    #[test]
    fn requests_count_for_one_period() {
        let is_fine = |turns: &[Turn]| check_key(turns, false).is_ok();
        assert!(is_fine(&[turn(20, 1, 0), turn(20, 3_000, 0)]), "the clocks may differ");
        assert!(!is_fine(&[turn(20, 1, 0), turn(1, 2_000, 0)]), "in the same period");
        assert!(is_fine(&[turn(20, 1, 0), turn(0, 9_000, 20)]));
        assert!(!is_fine(&[turn(20, 1, 0), turn(0, 9_000, 0)]), "the period has ended");
    }

    #[test]
    fn periods_end_under_faults() {
        let failure = find_failure_with(0..12, &Options::default(), Some(&guests()));
        assert!(failure.is_none(), "{}", failure.map(|report| report.story()).unwrap_or_default());
    }

    #[test]
    fn wrong_ends_are_found_out() {
        for mutant in [Bug("CountForever"), Bug("EndEarly")] {
            let options = Options { mutant: Some(mutant), ..Options::default() };
            let failure = find_failure_with(0..10, &options, Some(&guests())).expect("the bug is found");
            assert!(failure.verdict.is_err_and(|violation| violation.checker == "scenario"), "{mutant:?}");
        }
    }
}
