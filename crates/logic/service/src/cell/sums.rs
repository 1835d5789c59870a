//! Running sums and their baselines.
//!
//! Each actor keeps one running sum in a cell. A baseline says that a write has replaced this sum as it was at some dot. If the sum has
//! grown concurrently, only the growth counts. Any sibling may carry a baseline, and the one with the latest dot applies.
//!
//! Invariant: while a sum survives, no write and no merge lowers its baseline.

use std::cmp::Reverse;

use slipring_model::{Actor, Dot, Timestamp};

use super::amount::Amount;
use super::notes::Note;
use super::{Cell, Content, Kind, Sibling};

/// The running sum of an actor at one of its dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Baseline {
    pub(super) dot: Dot,
    pub(super) amount: Amount,
}

/// The stored form of the latest baseline of each actor, in actor order. An amount of several words repeats its dot.
pub(super) fn latest(baselines: impl Iterator<Item = Baseline>) -> Vec<(Dot, i64)> {
    let mut baselines: Vec<Baseline> = baselines.collect();
    baselines.sort_unstable_by_key(|baseline| (baseline.dot.actor, Reverse(baseline.dot.counter)));
    baselines.dedup_by_key(|baseline| baseline.dot.actor);
    let words = |Baseline { dot, amount }| amount.to_words().into_iter().map(move |word| (dot, word));
    baselines.into_iter().flat_map(words).collect()
}

impl Sibling<'_> {
    /// Its running sum, if it is one.
    pub(super) fn sum(&self) -> Option<Amount> {
        let Content::Sum(first) = self.content else { return None };
        Some(Amount::from_words(std::iter::once(first).chain(self.notes(Note::Digits))))
    }

    pub(super) fn set_sum(&mut self, sum: &Amount) {
        if let Amount::Integer(sum) = sum {
            self.content = Content::Sum(*sum);
            return;
        }
        let mut words = sum.to_words().into_iter();
        self.content = Content::Sum(words.next().unwrap_or(0));
        self.baselines.extend(words.map(|word| Note::Digits.of(word)));
    }

    /// The baselines that it carries.
    pub(super) fn carried(&self) -> impl Iterator<Item = Baseline> {
        self.baselines.chunk_by(|left, right| left.0 == right.0).filter_map(|words| {
            let (dot, _) = *words.first().filter(|(dot, _)| dot.counter != 0)?;
            Some(Baseline { dot, amount: Amount::from_words(words.iter().map(|(_, word)| *word)) })
        })
    }

    /// The baselines that a write needs to replace it.
    pub(super) fn replaced(&self) -> impl Iterator<Item = Baseline> {
        self.sum().map(|amount| Baseline { dot: self.dot, amount }).into_iter().chain(self.carried())
    }

    fn carry(&mut self, baseline: Baseline) {
        let mut all = latest(self.carried().chain([baseline]));
        all.extend(self.baselines.iter().filter(|(dot, _)| dot.counter == 0));
        self.baselines = all;
    }

    /// Whether a baseline is of this running sum, and not of an earlier one of its actor.
    pub(super) fn continues(&self, baseline: &Baseline) -> bool {
        let origin = self.note(Note::Origin).unwrap_or(0).cast_unsigned();
        baseline.dot.actor == self.dot.actor && baseline.dot.counter >= origin
    }
}

impl<'a> Cell<'a> {
    pub(super) fn baselines(&self) -> impl Iterator<Item = Baseline> {
        self.siblings.iter().flat_map(Sibling::carried)
    }

    pub(super) fn sums(&self) -> impl Iterator<Item = &Sibling<'a>> {
        self.siblings.iter().filter(|sibling| sibling.is_sum())
    }

    pub(super) fn sum_of(&self, actor: Actor) -> Option<&Sibling<'a>> {
        self.sums().find(|sum| sum.dot.actor == actor)
    }

    /// Whether an [`Intent`](super::Intent) has left a sum here. Other sums wrap around at 64 bits, and keep the values that they show.
    #[must_use]
    pub fn has_exact_sums(&self) -> bool {
        self.sums().any(Sibling::has_role)
    }

    /// The kind that decides how the total is written.
    pub(super) fn kind_of_sums(&self) -> Kind {
        Kind::with_number(self.sums().find_map(|sum| sum.note(Note::Kind)).unwrap_or(0))
    }

    /// The growth of the running sums beyond their baselines; `None` if there are no sums.
    ///
    /// A baseline of a losing register counts as well: the writes that this register replaced came before it, and so before the winner.
    pub(super) fn grown(&self) -> Option<Amount> {
        let growth = |sum: &Sibling<'_>| {
            let baselines = self.baselines().filter(|baseline| sum.continues(baseline));
            let baseline = baselines.max_by_key(|baseline| baseline.dot);
            Some(sum.sum()? - baseline.map_or(Amount::ZERO, |baseline| baseline.amount))
        };
        self.sums().filter_map(growth).reduce(|total, growth| total + growth)
    }

    /// Keeps the baselines of siblings that are gone. Each moves to its sum, or to the write `carrier` in case that sum returns.
    pub(super) fn keep_baselines(&mut self, baselines: Vec<Baseline>, carrier: Option<Dot>) {
        for baseline in baselines {
            let actor = baseline.dot.actor;
            // Without the sum, a write cannot rely on another carrier: another replica may be replacing that one right now.
            let is_known =
                self.baselines().any(|known| known.dot.actor == actor && known.dot >= baseline.dot);
            if is_known && self.sum_of(actor).is_some() {
                continue;
            }
            let holder = match self.sum_of(actor) {
                Some(sum) if !sum.continues(&baseline) => None,
                Some(sum) if sum.has_role() => Some(sum.dot),
                // The sum of a retired actor can grow no more.
                None if self.context.covers(Dot::all_until(actor)) => None,
                _ => carrier,
            };
            if let Some(holder) = self.siblings.iter_mut().find(|sibling| Some(sibling.dot) == holder) {
                holder.carry(baseline);
            }
        }
    }

    /// Raises the running sum of the dot's actor, in the form that every release reads.
    ///
    /// With `may_begin`, a sum that was replaced begins again at 0. Otherwise it goes on from its baseline.
    pub(super) fn increased(mut self, delta: i64, dot: Dot, stamp: Timestamp, may_begin: bool) -> Self {
        let (before, origin) = self.start_of_sum(dot, may_begin);
        let mut sibling = Sibling::new(dot, stamp, self.cleared());
        sibling.set_sum(&(before + Amount::Integer(delta)).wrapped());
        sibling.set_note(Note::Origin, origin);
        self.replace(|old| old.is_sum() && old.dot.actor == dot.actor, sibling);
        self
    }

    /// The running sum on which the write `dot` builds, and its origin.
    pub(super) fn start_of_sum(&self, dot: Dot, may_begin: bool) -> (Amount, Option<i64>) {
        if let Some(own) = self.sum_of(dot.actor) {
            return (own.sum().unwrap_or(Amount::ZERO), own.note(Note::Origin));
        }
        if may_begin {
            return (Amount::ZERO, Some(dot.counter.cast_signed()));
        }
        let own = self.baselines().filter(|baseline| baseline.dot.actor == dot.actor);
        (own.max_by_key(|baseline| baseline.dot).map_or(Amount::ZERO, |baseline| baseline.amount), None)
    }
}
