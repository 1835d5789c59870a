//! Linearizability: a key of a strong bucket, or with one copy, behaves as if every operation happened at one instant
//! between its call and its answer.
//!
//! Keys are independent, so each is decided by itself. An operation with an unknown outcome may happen at any time after its
//! call, or never. A refused one did not happen. The search is bounded: a key may stay undecided, which counts neither as
//! kept nor as broken.
//!
//! Source: Herlihy and Wing, "Linearizability" (1990), with its locality for keys.

mod model;
mod search;

use std::collections::BTreeMap;

use crate::history::{BucketKind, Operation};
use crate::violation::Violation;

use super::{Fresh, Terms, by_key};

pub use model::{State, Step};
pub use search::{Span, Verdict, search};

/// How many attempts to place an operation one key may cost.
const STEPS_MAX: u64 = 500_000;

/// How many keys were decided, and how many were not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decided {
    /// Keys found to be linearizable.
    pub keys: u64,
    /// Keys for which the search ended too early.
    pub undecided: u64,
}

/// Checks the bucket of single copies, if no host has lost acknowledged writes.
///
/// # Errors
/// The first key that is not linearizable.
pub fn check(operations: &[Operation], terms: &Terms) -> Result<Decided, Violation> {
    if terms.fresh(BucketKind::Single) != Fresh::Always {
        return Ok(Decided::default());
    }
    check_bucket(operations, BucketKind::Single, terms)
}

/// Checks every key of a bucket. A value that was seen expired never returns, however wrong the clocks are.
pub(crate) fn check_bucket(
    operations: &[Operation],
    bucket: BucketKind,
    terms: &Terms,
) -> Result<Decided, Violation> {
    let mut decided = Decided::default();
    let keys: BTreeMap<_, _> = by_key(operations.iter().filter(|operation| operation.bucket == bucket));
    for ((_, key), operations) in keys {
        let mut spans = spans(&operations);
        let places = operations.iter().enumerate();
        spans.extend(places.filter_map(|(place, operation)| model::expiry(place, operation, terms.skew_ms)));
        match search(&spans, STEPS_MAX) {
            Verdict::Linearizable => decided.keys += 1,
            Verdict::Undecided => decided.undecided += 1,
            Verdict::Broken { stuck_at } => {
                let told = stuck_at.and_then(|place| operations.get(place)).map(|stuck| stuck.describe());
                let told = told.unwrap_or_default();
                let all: Vec<String> = operations.iter().map(|operation| operation.describe()).collect();
                let story = format!("{key} has no order that explains: {told}\n  {}", all.join("\n  "));
                return Err(Violation::new("linearizable", story));
            }
        }
    }
    Ok(decided)
}

/// Decides the operations of one key, trying at most `steps_max` times to place one of them.
#[must_use]
pub fn check_key(operations: &[&Operation], steps_max: u64) -> Verdict {
    search(&spans(operations), steps_max)
}

fn spans<'h>(operations: &[&'h Operation]) -> Vec<Span<'h>> {
    operations.iter().enumerate().filter_map(|(place, operation)| model::span(place, operation)).collect()
}

#[cfg(test)]
mod tests;
