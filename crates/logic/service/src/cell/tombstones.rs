//! Tombstones: cells that have only deletions and expired values, and the rules by which replicas remove them at different times.
//!
//! Invariant: a write on a replica that has removed a tombstone has the same effect as on one that still has it.

use slipring_model::{Dot, Floor, Timestamp, planted};

use super::notes::Note;
use super::{Cell, Content};
use crate::Change;

impl<'a> Cell<'a> {
    /// The lowest floor under which this cell has no value left. `None` if it keeps one for good.
    #[must_use]
    pub fn end(&self) -> Option<Floor> {
        self.siblings.first()?;
        let mut expired_ms = 0;
        for sibling in self.siblings.iter().filter(|sibling| sibling.content != Content::Tombstone) {
            // Bytes that no replica has any more must not keep the cell for good.
            let lost_at = || sibling.dropped_at().filter(|_| sibling.content == Content::Expired);
            expired_ms = expired_ms.max(self.deadline_of(sibling).or_else(lost_at)?);
        }
        Some(Floor { stamp: self.last_write(), expired_ms })
    }

    /// Whether this cell says nothing that a floor does not. A header may still hide dead cells, so it never counts.
    #[must_use]
    #[inline]
    pub fn is_under(&self, floor: Floor) -> bool {
        self.last_stamp() <= floor.stamp
            && self.end().is_some_and(|end| floor.covers(end))
            && self.siblings.iter().all(|sibling| sibling.cleared.is_none())
    }

    /// Whether this cell is a tombstone that the author of a newer one may have removed. All replicas have `seen`.
    #[must_use]
    #[inline]
    pub fn gives_way_to(&self, other: &Cell<'_>, seen: Floor) -> bool {
        // A replica buries cells by itself, so the others may still lack their baselines.
        self.is_under(seen) && other.last_write() > seen.stamp && !self.is_buried()
    }

    /// As [`Cell::merge`], if all replicas have `seen`.
    #[must_use]
    pub fn merge_above(self, other: Self, seen: Floor) -> Self {
        match (self.gives_way_to(&other, seen), other.gives_way_to(&self, seen)) {
            (true, _) => other,
            (_, true) => self,
            _ => self.merge(other),
        }
    }

    /// As [`Cell::changed`], in a partition with a floor. `written` is the time of the write, and `stamp` its place in the order.
    #[must_use]
    pub fn changed_above(
        self,
        change: &'a Change,
        dot: Dot,
        (stamp, written): (Timestamp, Timestamp),
    ) -> Self {
        match change {
            // Planted bug: a running sum does not name its first dot, so the baseline of an older one counts for it.
            Change::Add(delta) => self.increased(*delta, dot, stamp, !planted("SumWithoutOrigin")),
            _ if stamp == written => self.changed(change, dot, stamp),
            _ => self.changed(change, dot, stamp).with_note(dot, Note::Written, written.0.cast_signed()),
        }
    }

    /// The time of the last write.
    pub(super) fn last_write(&self) -> Timestamp {
        let noted = self.siblings.iter().filter_map(|sibling| sibling.note(Note::Written));
        noted.map(|stamp| Timestamp(stamp.cast_unsigned())).fold(self.last_stamp(), Timestamp::max)
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::Actor;

    use super::*;

    const SEEN: Floor = Floor { stamp: Timestamp(10), expired_ms: 100 };
    const DELETE: Change = Change::Remove { seen: None };

    fn put(expires_at: Option<u64>) -> Change {
        Change::Put { value: "5".into(), expires_at, seen: None }
    }

    /// Each change has its author, and one number for its dot and its stamp.
    fn after<'c>(cell: Cell<'c>, changes: &'c [(u64, u64, Change)]) -> Cell<'c> {
        changes.iter().fold(cell, |cell, (assignment, at, change)| {
            let dot = Dot { actor: Actor { assignment: *assignment, incarnation: 1 }, counter: *at };
            cell.changed_above(change, dot, (Timestamp(*at), Timestamp(*at)))
        })
    }

    fn number(cell: &Cell<'_>) -> Option<i64> {
        cell.value(200).and_then(|value| crate::integer(&value.bytes))
    }

    #[test]
    fn only_cells_without_a_value_lie_under_a_floor() {
        let cases = [
            (vec![(1, 10, DELETE)], true),
            (vec![(1, 11, DELETE)], false),
            (vec![(1, 1, put(Some(100)))], true),
            (vec![(1, 1, put(Some(101)))], false),
            (vec![(1, 1, put(None))], false),
            (vec![(1, 1, put(Some(100))), (1, 2, Change::Add(1))], true),
            (vec![(1, 1, DELETE), (1, 2, Change::Add(1))], false),
            (vec![(1, 1, Change::Add(1))], false),
            (vec![(1, 1, Change::Clear { value: None, expires_at: None })], false),
            (Vec::new(), false),
        ];
        for (changes, is_under) in &cases {
            assert_eq!(after(Cell::default(), changes).is_under(SEEN), *is_under, "{changes:?}");
        }
    }

    #[test]
    fn counter_that_begins_again_ignores_old_baselines() {
        let changes = [(1, 1, Change::Add(10)), (1, 2, DELETE), (2, 11, Change::Add(100))];
        let (kept, again) =
            (after(Cell::default(), &changes), [(1, 12, Change::Add(1)), (1, 13, Change::Add(1))]);
        assert_eq!(number(&kept.merge_above(after(Cell::default(), &again), SEEN)), Some(102));
    }

    #[test]
    fn expired_value_does_not_hide_a_later_counter() {
        let (old, new) = ([(1, 1, put(Some(100)))], [(2, 11, Change::Add(1))]);
        let (old, new) = (after(Cell::default(), &old), after(Cell::default(), &new));
        assert_eq!(old.clone().merge_above(new.clone(), SEEN), new);
        assert_eq!(new.clone().merge_above(old, SEEN), new);
    }

    #[test]
    fn late_end_of_an_old_key_waits_for_its_own_floor() {
        let changes = [(1, 1, put(Some(100)))];
        let dot = Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter: 2 };
        let ended =
            after(Cell::default(), &changes).changed_above(&Change::End, dot, (Timestamp(1), Timestamp(11)));
        assert_eq!(
            (ended.last_stamp(), ended.end().map(|end| end.stamp)),
            (Timestamp(1), Some(Timestamp(11)))
        );
    }
}
