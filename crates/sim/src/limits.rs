//! The rate limiter under faults: clients take and return requests, and look at the rest.
//!
//! Rules: requests pass only if they fit together with all that were answered before they were asked, and all copies together admit
//! at most the stated bound. After all faults, each host knows every counted request, and none twice. No period ends during these runs;
//! `periods` has others.

pub(crate) mod periods;

use bytes::Bytes;
use slipring_coordination::limiter::{Algorithm, LIMITER, Limiter, Request, Response, Rule, Verdict};

use crate::guest::GuestFactory;
use crate::kit::{Answer, Exchange, Scenario, Simulation};

/// A year.
const PERIOD_MS: u64 = 31_536_000_000;
/// The copies of a key.
const COPIES: u64 = 3;

/// A small limit is reached at once, and a large one never.
const SMALL: u64 = 30;
const LARGE: u64 = 1_000_000;

struct Limits;

/// The clients and the rules, for a run.
pub(crate) fn guests() -> GuestFactory {
    Simulation::of(Limits).guests()
}

/// The rule of a key: two keys have a token bucket, and two a window.
fn rule(key: u8) -> Rule {
    let count = if key < 2 { SMALL } else { LARGE };
    match key % 2 {
        0 => Rule { count: 1, period_ms: PERIOD_MS, algorithm: Algorithm::Bucket { burst: count } },
        _ => Rule { count, period_ms: PERIOD_MS, algorithm: Algorithm::Window },
    }
}

fn take(key: u8, rule: Rule, count: i64) -> (Bytes, Request) {
    (vec![key].into(), Request::Take { rule, count })
}

impl Scenario for Limits {
    type Service = Limiter;

    fn service(&self) -> &'static Limiter {
        &LIMITER
    }

    fn request(&self, rng: &mut fastrand::Rng) -> (Bytes, Request) {
        let count = match rng.u8(..10) {
            0 => 0,
            1 => -1,
            _ => rng.i64(1..4),
        };
        let key = rng.u8(..4);
        take(key, rule(key), count)
    }

    fn last_requests(&self) -> Vec<(Bytes, Request)> {
        (0..4).map(|key| take(key, rule(key), 0)).collect()
    }

    fn check(&self, history: &[Exchange<Limiter>]) -> Result<(), String> {
        (0..4_u8).try_for_each(|key| {
            let of_key = history.iter().filter(|exchange| exchange.key[..] == [key]);
            check_key(&of_key.map(Turn::of).collect::<Vec<_>>(), rule(key).limit())
        })
    }
}

/// A request on one key.
struct Turn {
    count: i64,
    asked_ms: u64,
    /// The time of the answer, with the verdict if the request was done. `None` if the request may still have its effect.
    told: Option<(u64, Option<Verdict>)>,
    is_last: bool,
}

impl Turn {
    fn of(exchange: &Exchange<Limiter>) -> Self {
        let count = if let Request::Take { count, .. } = exchange.request { count } else { 0 };
        let told = match &exchange.answer {
            Some((at_ms, Answer::Done(Response::Judged(verdict)))) => Some((*at_ms, Some(*verdict))),
            Some((at_ms, Answer::Refused(_))) => Some((*at_ms, None)),
            _ => None,
        };
        Self { count, asked_ms: exchange.asked_ms, told, is_last: exchange.is_last }
    }

    /// Whether the request was surely counted before a time.
    fn is_counted(&self, before_ms: u64) -> bool {
        self.told.is_some_and(|(at_ms, verdict)| {
            at_ms < before_ms && verdict.is_some_and(|verdict| verdict.is_allowed)
        })
    }

    /// Whether the request may be counted.
    fn may_count(&self) -> bool {
        self.told.is_none_or(|(_, verdict)| verdict.is_some_and(|verdict| verdict.is_allowed))
    }
}

/// Checks all requests on a key with this limit.
fn check_key(turns: &[Turn], limit: u64) -> Result<(), String> {
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let sum = |is_in: &dyn Fn(&Turn) -> bool| {
        turns.iter().filter(|turn| is_in(turn)).map(|turn| turn.count).sum::<i64>()
    };
    // As many requests may have been returned as were asked to be.
    let returned = -sum(&|turn| turn.count < 0 && turn.may_count());
    for turn in turns.iter().filter(|turn| turn.count > 0 && turn.is_counted(u64::MAX)) {
        let before = sum(&|other| other.count > 0 && other.is_counted(turn.asked_ms));
        if before + turn.count - returned > limit {
            let (at, count) = (turn.asked_ms, turn.count);
            return Err(format!(
                "{count} requests of {at} ms passed after {before} of {limit}, with {returned} returned"
            ));
        }
    }
    let counted = sum(&|turn| turn.count > 0 && turn.is_counted(u64::MAX));
    if counted - returned > limit.saturating_mul(COPIES as i64) {
        return Err(format!("{counted} requests passed: more than {limit} for each of {COPIES} copies"));
    }
    let attempted = sum(&|turn| turn.count > 0 && turn.may_count());
    for turn in turns.iter().filter(|turn| turn.is_last) {
        let Some((at_ms, Some(verdict))) = turn.told else { continue };
        let counted = sum(&|other| other.count > 0 && other.is_counted(turn.asked_ms));
        let remaining = i64::try_from(verdict.remaining).unwrap_or(i64::MAX);
        if remaining > (limit - counted + returned).max(0) {
            return Err(format!(
                "at {at_ms} ms {remaining} of {limit} remain, but {counted} requests were counted"
            ));
        }
        // Clocks differ by a small part of a token.
        if remaining + 1 < limit - attempted {
            return Err(format!(
                "at {at_ms} ms {remaining} of {limit} remain, but only {attempted} requests were asked for"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use slipring_model::Bug;

    use super::*;
    use crate::run::{Options, find_failure_with};

    fn turn(count: i64, asked_ms: u64, remaining: Option<u64>) -> Turn {
        let verdict = |remaining| Verdict {
            is_allowed: true,
            limit: 5,
            remaining,
            retry_after_ms: None,
            reset_after_ms: 0,
        };
        Turn {
            count,
            asked_ms,
            told: remaining.map(|left| (asked_ms + 1, Some(verdict(left)))),
            is_last: count == 0,
        }
    }

    #[test]
    fn every_rule_is_checked() {
        let is_fine = |turns: &[Turn]| check_key(turns, 5).is_ok();
        assert!(is_fine(&[turn(3, 1, Some(2)), turn(2, 5, Some(0)), turn(0, 9, Some(0))]));
        assert!(!is_fine(&[turn(3, 1, Some(2)), turn(3, 5, Some(0))]), "the second knew the first");
        assert!(
            is_fine(&[turn(3, 1, Some(2)), turn(3, 2, Some(2)), turn(0, 9, Some(0))]),
            "at the same time"
        );
        assert!(!is_fine(&[
            turn(5, 1, Some(0)),
            turn(5, 1, Some(0)),
            turn(5, 1, Some(0)),
            turn(1, 1, Some(0))
        ]));
        assert!(!is_fine(&[turn(3, 1, Some(2)), turn(0, 9, Some(5))]), "a forgotten count");
        assert!(!is_fine(&[turn(3, 1, Some(2)), turn(0, 9, Some(0))]), "counted twice");
        assert!(
            is_fine(&[turn(3, 1, None), turn(0, 9, Some(5))])
                && is_fine(&[turn(3, 1, None), turn(0, 9, Some(2))])
        );
        assert!(is_fine(&[
            turn(5, 1, Some(0)),
            turn(-2, 3, Some(2)),
            turn(2, 5, Some(0)),
            turn(0, 9, Some(0))
        ]));
    }

    #[test]
    fn limiter_forgets_no_request_under_faults() {
        let failure = find_failure_with(0..12, &Options::default(), Some(&guests()));
        assert!(failure.is_none(), "{}", failure.map(|report| report.story()).unwrap_or_default());
    }

    #[test]
    fn limiter_that_forgets_is_found_out() {
        for mutant in [Bug("CountOneSide"), Bug("CountSinceStart")] {
            let options = Options { mutant: Some(mutant), ..Options::default() };
            let failure = find_failure_with(0..20, &options, Some(&guests())).expect("the bug is found");
            assert!(failure.verdict.is_err_and(|violation| violation.checker == "scenario"), "{mutant:?}");
        }
    }
}
