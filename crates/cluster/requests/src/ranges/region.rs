//! Regions of the ring for a scan, a count or a clearing: the whole ring, or the slots of one node.
//!
//! Invariant: the ranges are in ascending order, and each has a gap before the next one.

use std::ops::RangeInclusive;

use slipring_model::{Position, Slot};

/// Ranges of positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    ranges: Vec<RangeInclusive<Position>>,
}

impl Region {
    /// All positions.
    #[must_use]
    pub fn whole() -> Self {
        Self { ranges: vec![Position(0)..=Position(u64::MAX)] }
    }

    /// The positions of slots. The ranges of slots must be in ascending order.
    #[must_use]
    pub fn of_slots(slots: impl IntoIterator<Item = RangeInclusive<u16>>) -> Self {
        let mut ranges: Vec<RangeInclusive<Position>> = Vec::new();
        for slots in slots {
            let (start, end) = (Slot(*slots.start()).start(), Slot(*slots.end()).end());
            match ranges.last_mut().filter(|last| last.end().0.checked_add(1) == Some(start.0)) {
                Some(last) => *last = *last.start()..=end,
                None => ranges.push(start..=end),
            }
        }
        Self { ranges }
    }

    /// Whether the region contains a position.
    #[must_use]
    pub fn contains(&self, position: Position) -> bool {
        self.from(position).is_some_and(|rest| *rest.start() == position)
    }

    /// The parts of the region within a range.
    pub fn within(
        &self,
        range: &RangeInclusive<Position>,
    ) -> impl Iterator<Item = RangeInclusive<Position>> + use<'_> {
        let (first, last) = (*range.start(), *range.end());
        self.ranges
            .iter()
            .map(move |own| first.max(*own.start())..=last.min(*own.end()))
            .filter(|part| !part.is_empty())
    }

    /// Returns the range that contains a position, from that position on, or else the next range. Returns `None` after
    /// the last range.
    pub(super) fn from(&self, position: Position) -> Option<RangeInclusive<Position>> {
        let at = self.ranges.partition_point(|range| *range.end() < position);
        self.ranges.get(at).map(|range| position.max(*range.start())..=*range.end())
    }

    /// Returns the first `count` pieces of the region from a position on. Each piece is within one partition.
    pub(super) fn pieces(&self, bits: u8, from: Position, count: usize) -> Vec<RangeInclusive<Position>> {
        let mut next = Some(from);
        let piece = || {
            let (start, end) = self.from(next?)?.into_inner();
            let end = end.min(Position(start.0 | u64::MAX >> bits));
            next = end.0.checked_add(1).map(Position);
            Some(start..=end)
        };
        std::iter::from_fn(piece).take(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: u64 = 1 << 63;

    fn slots(ranges: &[(u16, u16)]) -> Region {
        Region::of_slots(ranges.iter().map(|(first, last)| *first..=*last))
    }

    #[test]
    fn pieces_begin_at_the_position_and_end_with_the_partition() {
        let whole = Region::whole();
        let all = whole.pieces(1, Position(5), 9);
        assert_eq!(all, [Position(5)..=Position(HALF - 1), Position(HALF)..=Position(u64::MAX)]);
        assert_eq!(whole.pieces(1, Position(5), 1), [Position(5)..=Position(HALF - 1)]);
        assert_eq!(whole.pieces(1, Position(u64::MAX), 9), [Position(u64::MAX)..=Position(u64::MAX)]);
    }

    #[test]
    fn pieces_skip_slots_outside_of_the_region() {
        let region = slots(&[(0, 3), (8, 11), (12, 16)]);
        let of = |first: u16, last: u16| Slot(first).start()..=Slot(last).end();
        assert_eq!(region, slots(&[(0, 3), (8, 16)]), "neighbours are one range");
        assert_eq!(region.pieces(12, Position(0), 9), [of(0, 3), of(8, 11), of(12, 15), of(16, 16)]);
        assert_eq!(region.pieces(12, Slot(5).start(), 1), [of(8, 11)]);
        assert_eq!(region.pieces(12, Slot(17).start(), 9), []);
    }

    #[test]
    fn region_contains_its_first_and_last_positions() {
        let region = slots(&[(2, 3), (5, 5)]);
        let [before, first, last, behind] =
            [Position(Slot(2).start().0 - 1), Slot(2).start(), Slot(3).end(), Slot(4).start()];
        assert_eq!([before, first, last, behind].map(|at| region.contains(at)), [false, true, true, false]);
        assert!(Region::whole().contains(Position(u64::MAX)) && !slots(&[]).contains(Position(0)));
    }
}
