//! The bits of a value, and numbers of any width in them.
//!
//! Bit 0 is the highest bit of the first byte. Bits after the end of a value are 0.

use std::borrow::Cow;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The most bytes that a field touches.
pub(crate) const FIELD_BYTES_MAX: usize = 9;

/// A place for a number in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitField {
    /// The position of its first bit.
    pub offset: u64,
    /// Its width: 1 to 64. Other widths count as the nearest of these.
    pub bits: u8,
    /// Whether the first bit is a sign.
    pub is_signed: bool,
}

/// The effect of a number that does not fit into its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// The field gets the lowest bits of the number.
    Wrap,
    /// The field gets the nearest number that fits.
    Saturate,
    /// The field does not change.
    Fail,
}

/// An operation on one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitOperation {
    /// Returns the number.
    Get(BitField),
    /// Writes a number. Returns the previous one.
    Set(BitField, i64, Overflow),
    /// Adds to the number. Returns the sum.
    Add(BitField, i64, Overflow),
}

impl BitField {
    fn width(self) -> u32 {
        u32::from(self.bits).clamp(1, 64)
    }

    /// The positions of its bits.
    fn positions(self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.width().into())
    }

    fn read(self, value: &[u8]) -> i128 {
        let number = |number, at| number << 1 | i128::from(bit(value, at));
        self.wrapped(self.positions().fold(0, number))
    }

    fn write(self, value: &mut [u8], number: i128) {
        for (place, at) in self.positions().rev().enumerate() {
            let Some(byte) = value.get_mut((at / 8) as usize) else { continue };
            let mask = 0x80 >> (at % 8);
            *byte = if number >> place & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
    }

    /// The number that the lowest bits of `number` make in this field.
    fn wrapped(self, number: i128) -> i128 {
        let unused = i128::BITS - self.width();
        if self.is_signed {
            number << unused >> unused
        } else {
            ((number as u128) << unused >> unused) as i128
        }
    }

    /// The number that this field gets for `number`, if any.
    fn fitted(self, number: i128, overflow: Overflow) -> Option<i128> {
        let wrapped = self.wrapped(number);
        match overflow {
            _ if wrapped == number => Some(number),
            Overflow::Wrap => Some(wrapped),
            Overflow::Saturate => Some(self.nearest(number)),
            Overflow::Fail => None,
        }
    }

    fn nearest(self, number: i128) -> i128 {
        let bits = self.width() - u32::from(self.is_signed);
        let most = (1_i128 << bits) - 1;
        number.clamp(if self.is_signed { -most - 1 } else { 0 }, most)
    }
}

impl BitOperation {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Self::Get(_))
    }

    /// The length in bytes that a value needs for this operation. Reads need none.
    pub(crate) fn bytes(self) -> u64 {
        match self {
            Self::Get(_) => 0,
            Self::Set(field, ..) | Self::Add(field, ..) => field.positions().end.div_ceil(8),
        }
    }

    /// The offset of the first byte of its field, and the same operation on a value that begins there.
    pub(crate) fn localize(mut self) -> (usize, Self) {
        let (Self::Get(field) | Self::Set(field, ..) | Self::Add(field, ..)) = &mut self;
        let start = (field.offset / 8) as usize;
        field.offset %= 8;
        (start, self)
    }

    /// Runs on a value that is long enough. Returns `None` after an overflow that fails.
    pub(crate) fn run(self, value: &mut Cow<'_, [u8]>) -> Option<i64> {
        let (field, number, overflow) = match self {
            Self::Get(field) => return Some(field.read(value) as i64),
            Self::Set(field, number, overflow) | Self::Add(field, number, overflow) => {
                (field, number, overflow)
            }
        };
        let before = field.read(value);
        let after = match self {
            Self::Add(..) => before + i128::from(number),
            _ if field.is_signed => number.into(),
            // Redis reads a negative number as a large one here.
            _ => (number as u64).into(),
        };
        let after = field.fitted(after, overflow)?;
        if after != before {
            field.write(value.to_mut(), after);
        }
        Some(if matches!(self, Self::Add(..)) { after } else { before } as i64)
    }
}

fn bit(value: &[u8], at: u64) -> bool {
    value.get((at / 8) as usize).is_some_and(|byte| byte & 0x80 >> (at % 8) != 0)
}

/// The number of bits that are 1.
pub(crate) fn count(value: &[u8], within: Range<usize>) -> u64 {
    let end = within.end.min(8 * value.len());
    let Some(bytes) = value.get(within.start / 8..end / 8).filter(|_| within.start < end) else { return 0 };
    let (words, rest) = bytes.as_chunks();
    let mut ones: u64 = rest.iter().map(|byte| u64::from(byte.count_ones())).sum();
    for word in words {
        ones += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    ones + ones_in_byte_before(value, end) - ones_in_byte_before(value, within.start)
}

fn ones_in_byte_before(value: &[u8], at: usize) -> u64 {
    value.get(at / 8).map_or(0, |byte| u16::from(*byte) >> (8 - at % 8)).count_ones().into()
}

/// The position of the first bit that is 1, or 0.
pub(crate) fn first(value: &[u8], is_one: bool, within: Range<usize>) -> Option<usize> {
    let without = [if is_one { 0 } else { 0xff }; 16];
    let end = if is_one { within.end.min(8 * value.len()) } else { within.end };
    let mut at = within.start;
    while at < end {
        if at.is_multiple_of(8) {
            let (blocks, _) = value.get(at / 8..end / 8).unwrap_or_default().as_chunks();
            at += 8 * without.len() * blocks.iter().take_while(|block| **block == without).count();
        }
        if at < end && bit(value, at as u64) == is_one {
            return Some(at);
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(is_signed: bool, bits: u8, offset: u64) -> BitField {
        BitField { offset, bits, is_signed }
    }

    #[test]
    fn number_is_read_where_it_was_written() {
        for (bits, is_signed) in (1..=64).flat_map(|bits| [(bits, false), (bits, true)]) {
            for offset in [0, 1, 7, 8, 61] {
                let field = field(is_signed, bits, offset);
                for number in [0, 1, -1, i64::MIN, i64::MAX, 0x1234_5678_9abc_def0] {
                    let number = field.wrapped(number.into());
                    let mut value = vec![0x55; 17];
                    field.write(&mut value, number);
                    assert_eq!(field.read(&value), number, "{field:?}");
                    field.write(&mut value, BitField { is_signed: false, ..field }.read(&[0x55; 17]));
                    assert_eq!(value, [0x55; 17], "{field:?} changes other bits");
                }
            }
        }
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        let (signed, unsigned) = (field(true, 8, 0), field(false, 8, 0));
        for (field, number, wrapped, nearest) in [
            (signed, 128, -128, 127),
            (signed, -129, 127, -128),
            (unsigned, 256, 0, 255),
            (unsigned, -1, 255, 0),
            (self::field(true, 64, 0), 1 << 63, i128::from(i64::MIN), i128::from(i64::MAX)),
        ] {
            let fitted = |overflow| field.fitted(number, overflow);
            assert_eq!(fitted(Overflow::Wrap), Some(wrapped), "{number}");
            assert_eq!(fitted(Overflow::Saturate), Some(nearest), "{number}");
            assert_eq!(fitted(Overflow::Fail), None, "{number}");
        }
        assert_eq!(signed.fitted(-128, Overflow::Fail), Some(-128));
    }

    #[test]
    fn width_outside_its_range_does_no_harm() {
        for bits in [0, 65, 255] {
            let operation = BitOperation::Set(field(false, bits, u64::MAX), -1, Overflow::Wrap);
            assert!(operation.bytes() > 1 << 60);
            assert_eq!(operation.run(&mut Cow::Borrowed(&[1])), Some(0));
        }
    }

    #[test]
    fn bits_are_counted_and_found_in_a_range() {
        let value = [0xff, 0xf0, 0x00, 0x01];
        for (range, ones, first_one, first_zero) in [
            (0..32, 13, Some(0), Some(12)),
            (4..14, 8, Some(4), Some(12)),
            (12..31, 0, None, Some(12)),
            (31..32, 1, Some(31), None),
            (5..5, 0, None, None),
        ] {
            assert_eq!(count(&value, range.clone()), ones, "{range:?}");
            assert_eq!(first(&value, true, range.clone()), first_one, "{range:?}");
            assert_eq!(first(&value, false, range.clone()), first_zero, "{range:?}");
        }
    }

    #[test]
    fn counts_and_searches_equal_those_of_single_bits() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..3000 {
            let mut value = vec![if rng.bool() { 0 } else { 0xff }; rng.usize(..70)];
            for byte in &mut value {
                if rng.u8(..30) == 0 {
                    *byte = rng.u8(..);
                }
            }
            let range = rng.usize(..300)..rng.usize(..600);
            let all =
                |is_one| range.clone().filter(|at| bit(&value, *at as u64) == is_one).collect::<Vec<_>>();
            assert_eq!(count(&value, range.clone()), all(true).len() as u64, "{value:?} {range:?}");
            for is_one in [false, true] {
                assert_eq!(first(&value, is_one, range.clone()), all(is_one).first().copied());
            }
        }
    }
}
