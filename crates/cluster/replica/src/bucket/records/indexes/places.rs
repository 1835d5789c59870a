//! A sorted set of places that also knows their ranks.
//!
//! It is a list of sorted runs. A rank adds up the lengths of the runs before it: 4,000 additions at most for a million places.

use slipring_service::{Cursor, Place, Query};

/// A longer run is halved. A run with less than a quarter joins the next one.
const RUN_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Places {
    /// None is empty.
    runs: Vec<Vec<Place>>,
    len: usize,
}

impl Places {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a place that is absent.
    pub(super) fn insert(&mut self, place: Place) {
        self.len += 1;
        let (index, at) = self.locate(|other| *other < place);
        match self.runs.get_mut(index) {
            Some(run) => run.insert(at, place),
            None => self.runs.push(vec![place]),
        }
        self.halve(index);
    }

    pub(super) fn remove(&mut self, place: &Place) {
        let (index, at) = self.locate(|other| other < place);
        let Some(run) = self.runs.get_mut(index).filter(|run| run.get(at) == Some(place)) else { return };
        run.remove(at);
        self.len -= 1;
        if run.is_empty() {
            self.runs.remove(index);
        } else if run.len() < RUN_MAX / 4 && index + 1 < self.runs.len() {
            let next = self.runs.remove(index + 1);
            self.runs.get_mut(index).expect("it is before the next").extend(next);
            self.halve(index);
        }
    }

    /// The number of places at the beginning for which a condition holds.
    pub(super) fn rank(&self, is_before: impl Fn(&Place) -> bool) -> usize {
        let (index, at) = self.locate(is_before);
        self.runs.iter().take(index).map(Vec::len).sum::<usize>() + at
    }

    /// The places from a rank on.
    pub(super) fn from(&self, mut rank: usize) -> impl Iterator<Item = &Place> {
        self.runs.iter().flat_map(move |run| {
            let rest = run.get(rank..).unwrap_or_default();
            rank = rank.saturating_sub(run.len());
            rest
        })
    }

    /// The page of a query, and whether more places follow.
    pub(super) fn page(&self, query: &Query) -> (Vec<&Place>, bool) {
        let passed = |rank: usize| if query.is_reversed { self.len - rank } else { rank };
        let from = query
            .from
            .as_ref()
            .map(|from| self.rank(|(key, _)| key < from || query.is_reversed && key == from));
        let after = query
            .after
            .as_ref()
            .map(|Cursor(last)| self.rank(|place| place < last || !query.is_reversed && place == last));
        let first = from
            .into_iter()
            .chain(after)
            .map(passed)
            .max()
            .unwrap_or(0)
            .saturating_add(query.skip)
            .min(self.len);
        let end = first.saturating_add(query.limit).min(self.len);
        let mut page: Vec<&Place> =
            self.from(if query.is_reversed { self.len - end } else { first }).take(end - first).collect();
        if query.is_reversed {
            page.reverse();
        }
        (page, end < self.len)
    }

    /// The run and the index in it of the first place for which a condition fails, or the end of the last run.
    fn locate(&self, is_before: impl Fn(&Place) -> bool) -> (usize, usize) {
        let index = self
            .runs
            .partition_point(|run| run.last().is_some_and(&is_before))
            .min(self.runs.len().saturating_sub(1));
        (index, self.runs.get(index).map_or(0, |run| run.partition_point(is_before)))
    }

    fn halve(&mut self, index: usize) {
        if let Some(run) = self.runs.get_mut(index).filter(|run| run.len() > RUN_MAX) {
            let half = run.split_off(run.len() / 2);
            self.runs.insert(index + 1, half);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;

    use super::*;

    #[test]
    fn pages_and_ranks_are_those_of_a_plain_set() {
        let (mut rng, mut places, mut model) =
            (fastrand::Rng::with_seed(1), Places::default(), BTreeSet::new());
        let draw =
            |rng: &mut fastrand::Rng| (Bytes::from(vec![rng.u8(..80)]), Bytes::from(vec![rng.u8(..60)]));
        for step in 0..40_000 {
            let place = draw(&mut rng);
            if step >= 15_000 || rng.u8(..5) == 0 {
                places.remove(&place);
                model.remove(&place);
            } else if model.insert(place.clone()) {
                places.insert(place.clone());
            }
            if step % 100 > 0 {
                continue;
            }
            assert_eq!(
                (places.len(), places.rank(|other| *other < place)),
                (model.len(), model.range(..&place).count())
            );
            let mut query = Query::first(rng.usize(..2_000))
                .skip(rng.usize(..50))
                .after(rng.bool().then(|| Cursor(draw(&mut rng))));
            (query.is_reversed, query.from) = (rng.bool(), rng.bool().then_some(place.0));
            let mut all: Vec<&Place> = model.iter().collect();
            if query.is_reversed {
                all.reverse();
            }
            let direction =
                if query.is_reversed { std::cmp::Ordering::Less } else { std::cmp::Ordering::Greater };
            all.retain(|place| {
                query.from.as_ref().is_none_or(|from| place.0.cmp(from) != direction.reverse())
            });
            all.retain(|place| {
                query.after.as_ref().is_none_or(|Cursor(last)| (*place).cmp(last) == direction)
            });
            let page: Vec<&Place> = all.iter().copied().skip(query.skip).take(query.limit).collect();
            assert!(places.page(&query) == (page, all.len() > query.skip + query.limit), "{query:?}");
        }
    }
}
