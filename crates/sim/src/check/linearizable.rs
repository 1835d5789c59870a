//! Linearizability: a key of a strong bucket, or with one copy, behaves as if every operation happened at one instant
//! between its call and its answer.
//!
//! Keys are independent, so each is decided by itself. An operation with an unknown outcome may happen at any time after its
//! call, or never. A refused one did not happen. The search is bounded: a key may stay undecided, which counts neither as
//! kept nor as broken.
//!
//! The operations of a pipeline on one shard must also take effect in their order, except that no operation has to wait for
//! an unknown outcome. Locality does not hold for this order, so the keys that pipelines connect are decided together.
//! So are all keys of two `databases` that clients swap.
//!
//! Source: Herlihy and Wing, "Linearizability" (1990), with its locality for keys.

pub(crate) mod databases;
mod model;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::history::{BucketKind, Operation};
use crate::violation::Violation;

use super::{Fresh, Terms};
use search::{Call, search_calls};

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
    check_bucket(operations, &[], BucketKind::Single, terms)
}

/// Checks every key of a bucket. A value that was seen expired never returns, however wrong the clocks are.
///
/// Each of `pipelines` is a range of `operations` that one connection sent to one shard.
pub(crate) fn check_bucket(
    operations: &[Operation],
    pipelines: &[Range<usize>],
    bucket: BucketKind,
    terms: &Terms,
) -> Result<Decided, Violation> {
    let mut decided = Decided::default();
    for keys in connected_keys(operations, pipelines, bucket) {
        let mut calls = Vec::new();
        // The index of the last call with a known outcome, for each pipeline.
        let mut last_answered = BTreeMap::new();
        let mut history = Vec::new();
        for (place, operation) in operations.iter().enumerate().filter(|(_, one)| one.bucket == bucket) {
            let Some(key) = keys.iter().position(|key| *key == operation.key) else { continue };
            history.push(operation);
            let Some(span) = model::span(place, operation) else { continue };
            let mut predecessor = None;
            if let Some(pipeline) = pipelines.iter().position(|pipeline| pipeline.contains(&place)) {
                predecessor = last_answered.get(&pipeline).copied();
                if span.end_ms.is_some() {
                    last_answered.insert(pipeline, calls.len());
                }
            }
            calls.push(Call { predecessor, ..Call::on_key(key, span) });
            if let Some(span) = model::expiry(place, operation, terms.skew_ms) {
                calls.push(Call::on_key(key, span));
            }
        }
        match search_calls(&calls, keys.len(), STEPS_MAX) {
            Verdict::Linearizable => decided.keys += keys.len() as u64,
            Verdict::Undecided => decided.undecided += keys.len() as u64,
            Verdict::Broken { stuck_at } => {
                let stuck = stuck_at.and_then(|place| operations.get(place));
                let stuck = stuck.map(Operation::describe).unwrap_or_default();
                let keys = Vec::from_iter(keys).join(" with ");
                let history = Vec::from_iter(history.into_iter().map(Operation::describe)).join("\n  ");
                let story = format!("{keys} has no order that explains: {stuck}\n  {history}");
                return Err(Violation::new("linearizable", story));
            }
        }
    }
    Ok(decided)
}

/// Divides the keys of a bucket into the smallest groups that keep each pipeline within one group.
fn connected_keys<'h>(
    operations: &'h [Operation],
    pipelines: &[Range<usize>],
    bucket: BucketKind,
) -> Vec<BTreeSet<&'h str>> {
    let keys_of = |operations: &'h [Operation]| {
        BTreeSet::from_iter(operations.iter().filter(|one| one.bucket == bucket).map(|one| one.key.as_str()))
    };
    let mut groups = Vec::from_iter(keys_of(operations).into_iter().map(|key| BTreeSet::from([key])));
    // A history that ends early lacks the later pipelines.
    for pipeline in pipelines.iter().filter_map(|pipeline| operations.get(pipeline.clone())) {
        let keys = keys_of(pipeline);
        let merged = groups.extract_if(.., |group| !group.is_disjoint(&keys)).flatten().collect();
        groups.push(merged);
    }
    groups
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
