//! The position of a scan over a bucket, as a number that every client can hold exactly.
//!
//! JavaScript and many JSON parsers round integers from 2^53 on. A cursor therefore names a cell of 2^11
//! adjacent positions, of which there are 2^53. A scan stops only between two cells.
//!
//! A scan of keys stops only between *blocks* of 2^16 cells. The freed bits carry a stamp of the bucket's rules of `together`: other
//! rules put the keys in another order, so the scan must begin again.

use std::ops::RangeInclusive;

use crate::{Position, Together};

/// The number of positions in a cell, as a power of two.
const CELL_BITS: u32 = 11;
/// The bits in which the positions of a block differ.
const WITHIN_BLOCK: u64 = (1 << (CELL_BITS + u16::BITS)) - 1;

/// The first cell that a scan has not read. Zero both at the start and at the end of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor(u64);

impl Cursor {
    /// The start of a scan, and its end.
    pub const START: Self = Self(0);

    /// The cursor with this number, if it is below 2^53.
    #[must_use]
    pub fn new(number: u64) -> Option<Self> {
        (number <= u64::MAX >> CELL_BITS).then_some(Self(number))
    }

    /// The cell that a position is in.
    #[must_use]
    pub fn of(position: Position) -> Self {
        Self(position.0 >> CELL_BITS)
    }

    /// The cursor at which a scan of keys continues with the block of a position.
    #[must_use]
    #[doc(hidden)]
    pub fn of_block(position: Position, together: &Together) -> Self {
        Self::of(*position.block().start()).stamped(together.stamp())
    }

    /// The block with which a scan of keys continues. That is the first one if the cursor was made under other rules.
    ///
    /// The previous release stamps no cursor, and knows no rules. So `is_stamped` is false while its nodes may have made this one.
    #[must_use]
    #[doc(hidden)]
    pub fn block(self, together: &Together, is_stamped: bool) -> RangeInclusive<Position> {
        let is_outdated = is_stamped && self.stamp() != together.stamp();
        if is_outdated { Self::START } else { self }.position().block()
    }

    /// The lowest bits, which are no part of a block's number.
    #[must_use]
    #[doc(hidden)]
    pub fn stamp(self) -> u16 {
        self.0 as u16
    }

    /// The same block with a further stamp. Stamping it again removes that one.
    #[must_use]
    #[doc(hidden)]
    pub fn stamped(self, stamp: u16) -> Self {
        Self(self.0 ^ u64::from(stamp))
    }

    /// The cursor's number, below 2^53.
    #[must_use]
    pub fn number(self) -> u64 {
        self.0
    }

    /// Whether a scan starts here, or has ended.
    #[must_use]
    pub fn is_start(self) -> bool {
        self == Self::START
    }

    /// The first position of the cell.
    #[must_use]
    pub fn position(self) -> Position {
        Position(self.0 << CELL_BITS)
    }
}

impl Position {
    /// The positions that a scan of keys reads for one page together with this one.
    #[must_use]
    #[doc(hidden)]
    pub fn block(self) -> RangeInclusive<Self> {
        Self(self.0 & !WITHIN_BLOCK)..=Self(self.0 | WITHIN_BLOCK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_below_two_to_the_53rd_exist() {
        assert_eq!(Cursor::new((1 << 53) - 2).map(Cursor::number), Some((1 << 53) - 2));
        assert_eq!(Cursor::new((1 << 53) - 1), Some(Cursor::of(Position(u64::MAX))));
        assert_eq!(Cursor::new(1 << 53), None);
        assert_eq!(Cursor::new(u64::MAX), None);
    }

    #[test]
    fn cell_holds_the_positions_that_name_it() {
        for position in [0, 1, 2_047, 2_048, 1 << 50, u64::MAX].map(Position) {
            let cell = Cursor::of(position);
            assert!(position.0 - cell.position().0 < 1 << CELL_BITS, "{position:?}");
            assert_eq!(Cursor::new(cell.number()), Some(cell));
        }
        assert_eq!(Cursor::of(Position(2_047)), Cursor::START);
        assert_ne!(Cursor::of(Position(2_048)), Cursor::START);
    }

    #[test]
    fn scan_of_keys_begins_again_under_other_rules() {
        let rules = ["", "bull:*:", "bull:*:,cart:"].map(|text| text.parse::<Together>().unwrap());
        let position = Position(0x1234_5678_9abc_def0);
        for made_under in &rules {
            for used_under in &rules {
                let expected = if made_under == used_under { position } else { Position(0) };
                assert_eq!(Cursor::of_block(position, made_under).block(used_under, true), expected.block());
            }
        }
        assert_eq!(Cursor::of(position).block(Together::NONE, false), position.block());
    }
}
