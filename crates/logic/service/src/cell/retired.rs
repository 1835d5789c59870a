//! Retired actors: earlier incarnations of a partition's replicas, of which every replica has seen every write.
//!
//! A write replaces their entries in a context by one for each replica, and their running sums by one register. So a cell does not grow
//! with the number of restarts.
//!
//! Invariant: the register has the stamp of its floor. Every write that its author had not seen wins over it.

use std::borrow::Cow;

use slipring_model::{Actor, Dot, Floors, Timestamp, VersionVector};

use super::notes::{Note, Role};
use super::{Cell, Content, Sibling, latest};

/// The retired actors of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retired {
    /// The last one of each replica that has any.
    pub last: Vec<Actor>,
    /// The floor under which they became retired. Each floor has one such list.
    pub stamp: Timestamp,
}

impl Retired {
    fn has(&self, actor: Actor) -> bool {
        self.last.iter().any(|last| is_until(actor, *last))
    }

    /// The same context with fewer entries, if there is one.
    #[must_use]
    #[inline(always)]
    pub fn shorten(&self, context: &VersionVector) -> Option<VersionVector> {
        if context.len() > 1 { self.shorten_several(context) } else { None }
    }

    fn shorten_several(&self, context: &VersionVector) -> Option<VersionVector> {
        let is_repeated =
            |last: &&Actor| context.iter().filter(|dot| is_until(dot.actor, **last)).count() > 1;
        let mut all = self.last.iter().filter(is_repeated).map(|last| Dot::all_until(*last)).peekable();
        all.peek()?;
        Some(context.iter().chain(all).collect())
    }

    /// Whether a cell has several running sums that [`Retired::fold`] could replace.
    #[must_use]
    #[inline]
    pub fn has_sums(&self, cell: &Cell<'_>) -> bool {
        cell.siblings.iter().filter(|sibling| self.is_folded(sibling)).count() > 1
    }

    fn is_folded(&self, sibling: &Sibling<'_>) -> bool {
        matches!(sibling.content, Content::Sum(_)) && self.has(sibling.dot.actor)
    }

    /// The cell with the same value, in which the write `dot` replaces the retired sums and the value beneath them.
    ///
    /// `None` if any of them is above the floor, or the cell is no plain counter.
    #[must_use]
    pub fn fold<'c>(&self, cell: &Cell<'c>, dot: Dot) -> Option<Cell<'c>> {
        let stays =
            |sibling: &Sibling<'_>| sibling.is_ttl() || sibling.is_sum() && !self.has(sibling.dot.actor);
        let mut old = cell.clone();
        old.siblings.retain(|sibling| !stays(sibling));
        let is_plain = |sibling: &Sibling<'_>| sibling.cleared.is_none() && !sibling.has_kind();
        let is_number = old.total().is_some();
        // Two floors at the highest stamp may have different lists.
        let is_under = old.last_stamp() <= self.stamp && self.stamp < Floors::STAMP_MAX;
        let total = old.value(0).filter(|_| is_under && is_number && cell.siblings.iter().all(is_plain))?;
        let mut register = Sibling {
            dot,
            stamp: self.stamp,
            expires_at: total.expires_at,
            content: Content::Register(Cow::Owned(total.bytes.into_owned())),
            baselines: latest(cell.baselines().filter(|sum| !self.has(sum.dot.actor))),
            cleared: None,
        };
        if cell.has_roles() {
            // A TTL of its own would undo a concurrent change of the TTL.
            register.expires_at = cell.deadline();
            register.set_note(Note::Role, Some(Role::Value as i64));
        }
        let mut folded = cell.clone();
        folded.replace(|sibling| !stays(sibling), register);
        let read = |cell: &Cell<'_>| cell.value(0).map(|value| (value.bytes.into_owned(), value.expires_at));
        (read(&folded) == read(cell)).then_some(folded)
    }
}

fn is_until(actor: Actor, last: Actor) -> bool {
    actor.assignment == last.assignment && actor.incarnation <= last.incarnation
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Change, integer};

    static ADD: Change = Change::Add(1);
    static SET: Change =
        Change::Put { value: bytes::Bytes::from_static(b"1000"), expires_at: None, seen: None };

    const fn dot(assignment: u64, incarnation: u64, counter: u64) -> Dot {
        Dot { actor: Actor { assignment, incarnation }, counter }
    }

    fn write(cell: Cell<'static>, change: &'static Change, dot: Dot, stamp: u64) -> Cell<'static> {
        cell.changed_above(change, dot, (Timestamp(stamp), Timestamp(stamp)))
    }

    fn retired(incarnation: u64, stamp: u64) -> Retired {
        Retired { last: vec![Actor { assignment: 1, incarnation }], stamp: Timestamp(stamp) }
    }

    /// A counter that five incarnations have each raised once.
    fn counter() -> Cell<'static> {
        (1..=5).fold(Cell::default(), |cell, start| write(cell, &ADD, dot(1, start, 1), start))
    }

    fn number(cell: &Cell<'_>) -> Option<i64> {
        integer(&cell.value(0)?.bytes)
    }

    #[test]
    fn one_entry_stands_for_all_retired_actors() {
        let mut cell = counter();
        cell.context = retired(4, 9).shorten(&cell.context).expect("it has four of them");
        assert_eq!((cell.context.len(), retired(4, 9).shorten(&cell.context)), (2, None));
        let mut bytes = Vec::new();
        cell.encode(&mut bytes);
        assert_eq!(Cell::decode(&bytes).as_ref(), Ok(&cell));
        assert_eq!(counter().merge(cell.clone()), cell, "the entries do not return");
        let set = write(cell, &SET, dot(1, 5, 2), 10);
        assert_eq!((set.baselines().count(), number(&counter().merge(set))), (1, Some(1000)));
    }

    #[test]
    fn concurrent_folds_count_each_increment_once() {
        let fold = |retired: Retired, by: u64| {
            write(retired.fold(&counter(), dot(by, 1, 1)).expect("a counter"), &ADD, dot(by, 1, 2), 20)
        };
        let (fewer, more) = (fold(retired(2, 8), 3), fold(retired(4, 9), 2));
        assert_eq!(more.siblings.len(), 3);
        assert_eq!(number(&fewer.clone().merge(more).merge(counter())), Some(7));
        assert_eq!(number(&fewer.merge(write(counter(), &SET, dot(4, 1, 1), 10))), Some(1001));
    }

    #[test]
    fn value_above_the_floor_prevents_a_fold() {
        let cell = counter().merge(write(Cell::default(), &SET, dot(2, 1, 1), 10));
        assert_eq!(retired(4, 9).fold(&cell, dot(1, 5, 2)), None);
        assert_eq!(retired(4, 10).fold(&cell, dot(1, 5, 2)).as_ref().and_then(number), Some(1005));
    }

    proptest! {
        #[test]
        fn context_covers_the_same_writes_as_its_entries(
            entries in proptest::collection::vec((1..3_u64, 1..5_u64, 1..5_u64), 0..12),
        ) {
            let entries: Vec<Dot> = entries.into_iter().map(|(by, start, at)| dot(by, start, if at == 4 { u64::MAX } else { at })).collect();
            let vector: VersionVector = entries.iter().copied().collect();
            prop_assert_eq!(&vector, &entries.iter().rev().copied().collect());
            for write in (0..32).map(|at| dot(1 + at % 2, 1 + at / 2 % 4, 1 + at / 8)) {
                let covers = |entry: &Dot| match entry.is_all() {
                    true => is_until(write.actor, entry.actor),
                    false => entry.actor == write.actor && entry.counter >= write.counter,
                };
                prop_assert_eq!(vector.covers(write), entries.iter().any(covers));
            }
        }
    }
}
