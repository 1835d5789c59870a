//! The two algorithms: each judges requests by the ledger of their key, and counts them if it allows them.
//!
//! Source: the generic cell rate algorithm (GCRA) of ITU-T I.371, for the token bucket.

use serde::{Deserialize, Serialize};

use crate::limiter::ledger::{Ledger, MS, converted, milliseconds};
use crate::limiter::rule::{Algorithm, Rule};

/// The answer of the limiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Whether the rule allows the requests. Only then were they counted, unless they are a charge.
    pub is_allowed: bool,
    /// The most requests at once.
    pub limit: u64,
    /// The requests that would be allowed now.
    pub remaining: u64,
    /// The milliseconds after which the same requests would be allowed. `None` if they are, or never will be.
    pub retry_after_ms: Option<u64>,
    /// The milliseconds after which the whole limit is available again.
    pub reset_after_ms: u64,
}

/// Counts requests if the rule allows all of them. A negative number returns requests.
///
/// `None` if the key has too many windows of other lengths.
pub(crate) fn take(rule: &Rule, count: i64, ledger: &mut Ledger) -> Option<Verdict> {
    match rule.algorithm {
        Algorithm::Bucket { burst } => Some(take_tokens(rule, burst, count, ledger)),
        Algorithm::Window => take_from_window(rule, count, ledger),
    }
}

/// Counts a cost, even if the rule does not allow it. The verdict says whether it does.
///
/// `None` if the key has too many windows of other lengths.
pub(crate) fn charge(rule: &Rule, cost: u64, ledger: &mut Ledger) -> Option<Verdict> {
    let count = i64::try_from(cost).unwrap_or(i64::MAX);
    let verdict = take(rule, count, ledger)?;
    if verdict.is_allowed {
        return Some(verdict);
    }
    match rule.algorithm {
        Algorithm::Bucket { .. } => ledger.add_work(ledger.interval().saturating_mul(count.into())),
        Algorithm::Window => ledger.add_excess(rule.period_ms.max(1), cost),
    }
    Some(Verdict { is_allowed: false, retry_after_ms: None, ..take(rule, 0, ledger)? })
}

fn take_tokens(rule: &Rule, burst: u64, count: i64, ledger: &mut Ledger) -> Verdict {
    let period = i128::from(rule.period_ms.max(1)) * MS;
    // The time in which the bucket gains one token.
    let interval = (period / i128::from(rule.count.max(1))).max(1);
    let before = ledger.interval();
    ledger.set_interval(interval);
    let capacity = interval.saturating_mul(burst.into());
    let work = interval.saturating_mul(count.into());
    let excess = ledger.busy().saturating_add(work).saturating_sub(capacity);
    let is_allowed = excess <= 0 || count < 0;
    if is_allowed {
        ledger.add_work(work);
    }
    let remaining = u64::try_from((capacity - ledger.busy()).max(0) / interval).unwrap_or(u64::MAX);
    // Until a slower rule has room, tokens return at the earlier rate. Otherwise it could shut a busy key for weeks.
    if (1..interval).contains(&before) && (!is_allowed || ledger.busy() > capacity) {
        ledger.set_interval(before);
    }
    let wait = converted(excess, interval, ledger.interval());
    Verdict {
        is_allowed,
        limit: burst,
        remaining,
        retry_after_ms: (!is_allowed && work <= capacity).then(|| milliseconds(wait)),
        reset_after_ms: milliseconds(ledger.busy()),
    }
}

fn take_from_window(rule: &Rule, count: i64, ledger: &mut Ledger) -> Option<Verdict> {
    let (limit, window_ms) = (rule.count, rule.period_ms.max(1));
    let slots = ledger.window(window_ms)?;
    let used = slots.values().copied().fold(0, u64::saturating_add);
    let wanted = u64::try_from(count).unwrap_or(0);
    let is_allowed = used.saturating_add(wanted) <= limit || count < 0;
    if is_allowed && wanted > 0 {
        ledger.add_requests(window_ms, wanted);
    }
    let mut returned = if count < 0 { count.unsigned_abs() } else { 0 };
    // The oldest requests are returned first. Otherwise, requests that took place would stop counting too early.
    for (slot, requests) in &slots {
        let part = returned.min(*requests);
        if part > 0 {
            ledger.return_requests(*slot, part);
            returned -= part;
        }
    }
    let mut left = used;
    let mut fits_after = slots.iter().filter(|(_, requests)| {
        left = left.saturating_sub(**requests);
        left.saturating_add(wanted) <= limit
    });
    let retry_after_ms =
        if is_allowed { None } else { fits_after.next().map(|(slot, _)| ledger.wait_ms(*slot)) };
    let now = ledger.window(window_ms)?;
    let last = now.iter().rev().find(|(_, requests)| **requests > 0);
    Some(Verdict {
        is_allowed,
        limit,
        remaining: limit.saturating_sub(now.values().copied().fold(0, u64::saturating_add)),
        retry_after_ms,
        reset_after_ms: last.map_or(0, |(slot, _)| ledger.wait_ms(*slot)),
    })
}
