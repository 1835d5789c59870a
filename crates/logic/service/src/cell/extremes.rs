//! Scores that `ZADD GT` or `ZADD LT` has written. Such a register keeps its condition, and concurrent registers take effect in the order
//! of their timestamps. So the score is one that a single server could have reached.
//!
//! The condition only chooses the winner among the siblings, and removes none. Merging therefore stays commutative, associative and
//! idempotent. Nodes before protocol 14 would choose the latest register, so a global bucket waits for that cell level.

use super::notes::Note;
use super::{Cell, Sibling};

/// The condition under which a score replaces another one. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extreme {
    /// It is higher.
    Highest = 1,
    /// It is lower.
    Lowest = 2,
}

impl Sibling<'_> {
    /// Whether its condition would have left the score of `other` in place.
    pub(crate) fn yields_to(&self, other: &Sibling<'_>) -> bool {
        // The values of one member differ only in their scores, whose bytes sort as the numbers do.
        match (self.note(Note::Extreme), self.bytes().zip(other.bytes())) {
            (Some(note), Some((own, other))) if note == Extreme::Highest as i64 => own < other,
            (Some(note), Some((own, other))) if note == Extreme::Lowest as i64 => own > other,
            _ => false,
        }
    }
}

impl<'a> Cell<'a> {
    /// The register that wins, given the latest one.
    #[inline]
    pub(super) fn winner_beside<'c>(&'c self, latest: &'c Sibling<'a>) -> &'c Sibling<'a> {
        if self.siblings.len() == 1 || latest.note(Note::Extreme).is_none() {
            return latest;
        }
        let is_score = |sibling: &&Sibling<'_>| sibling.is_candidate() && sibling.bytes().is_some();
        let mut scores: Vec<_> = self.siblings.iter().filter(is_score).collect();
        scores.sort_by_key(|score| (score.stamp, score.dot));
        let winner = scores.into_iter().reduce(|held, next| if next.yields_to(held) { held } else { next });
        winner.unwrap_or(latest)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slipring_model::{Actor, Dot, Timestamp};

    use super::*;
    use crate::cell::{Intent, Kind, SavedRecord, score_of, sortable_score};
    use crate::{Change, Value};

    fn put(score: i8) -> Change {
        let value = sortable_score(score.into()).to_be_bytes().to_vec().into();
        Change::Put { value, expires_at: None, seen: None }
    }

    fn score(bytes: &[u8]) -> f64 {
        score_of(u64::from_be_bytes(bytes.try_into().expect("a score has 8 bytes")))
    }

    fn condition() -> impl Strategy<Value = Option<Extreme>> {
        prop_oneof![Just(None), Just(Some(Extreme::Highest)), Just(Some(Extreme::Lowest))]
    }

    proptest! {
        #[test]
        fn concurrent_scores_merge_as_if_they_ran_in_the_order_of_their_timestamps(
            writes in proptest::collection::vec((condition(), -3..3_i8, any::<u8>()), 1..6),
        ) {
            let changes: Vec<Change> = writes.iter().map(|(_, score, _)| put(*score)).collect();
            let mut arrivals = Vec::new();
            let mut expected: Option<i8> = None;
            for (number, ((extreme, score, place), change)) in (1..).zip(writes.iter().zip(&changes)) {
                let dot = Dot { actor: Actor { assignment: 9 - number, incarnation: 1 }, counter: 1 };
                let intent = extreme.map_or(Intent::overwrite(), Intent::extreme);
                let (cell, _) = Cell::default().updated(change, &intent, Kind::SortedSet, dot, Timestamp(number));
                arrivals.push((place, cell));
                expected = Some(match (extreme, expected) {
                    (Some(Extreme::Highest), Some(held)) => held.max(*score),
                    (Some(Extreme::Lowest), Some(held)) => held.min(*score),
                    _ => *score,
                });
            }
            let in_order = arrivals.iter().fold(Cell::default(), |merged, (_, cell)| merged.merge(cell.clone()));
            arrivals.sort_by_key(|(place, _)| **place);
            let twice = arrivals.iter().chain(&arrivals);
            let merged = twice.fold(Cell::default(), |merged, (_, cell)| cell.clone().merge(merged));
            prop_assert_eq!(&merged, &in_order);

            let expected = expected.map(f64::from);
            prop_assert_eq!(merged.value(0).map(|Value { bytes, .. }| score(&bytes)), expected);
            // A restore lets the last saved write win.
            prop_assert_eq!(Some(score(&SavedRecord::of(b"member", &merged).value())), expected);
        }
    }
}
