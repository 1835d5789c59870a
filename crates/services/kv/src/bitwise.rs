//! Bitwise operations on whole values.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// An operation on the bits of some values at the same position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bitwise {
    /// 1 if all bits are 1.
    And,
    /// 1 if one of the bits is 1.
    Or,
    /// 1 if an odd number of bits are 1.
    Xor,
    /// The opposite of the bit. Only the first value counts.
    Not,
}

impl Bitwise {
    /// The result for some values. Zeros follow the shorter ones.
    pub(crate) fn combine(self, values: &[Bytes]) -> Vec<u8> {
        let (first, others) =
            values.split_first().map_or((&[][..], &[][..]), |(first, others)| (first, others));
        if self == Self::Not {
            return first.iter().map(|byte| !byte).collect();
        }
        let length = values.iter().map(Bytes::len).max().unwrap_or_default();
        let mut result = first.to_vec();
        result.resize(length, 0);
        for other in others {
            let other = other.iter().copied().chain(std::iter::repeat(0));
            result.iter_mut().zip(other).for_each(|(byte, other)| *byte = self.of(*byte, other));
        }
        result
    }

    fn of(self, one: u8, other: u8) -> u8 {
        match self {
            Self::And => one & other,
            Self::Or => one | other,
            Self::Xor => one ^ other,
            Self::Not => !one,
        }
    }
}

/// An operation that depends on how many of the values have a bit. No request has these, so only a keyspace runs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// `DIFF`: the first value has the bit, and no other has it.
    OnlyFirst,
    /// `DIFF1`: another value has the bit, and the first lacks it.
    OnlyOthers,
    /// `ANDOR`: the first value has the bit, and so has another.
    FirstAndOthers,
    /// `ONE`: exactly one value has the bit.
    ExactlyOne,
}

impl Tally {
    /// The operation with this name in `BITOP`, in any case.
    #[must_use]
    pub fn named(name: &[u8]) -> Option<Self> {
        const NAMES: [(&str, Tally); 4] = [
            ("diff", Tally::OnlyFirst),
            ("diff1", Tally::OnlyOthers),
            ("andor", Tally::FirstAndOthers),
            ("one", Tally::ExactlyOne),
        ];
        NAMES.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(_, tally)| *tally)
    }

    /// The result for some values. Zeros follow the shorter ones. It needs twice the memory of the longest value.
    #[must_use]
    pub fn combine(self, values: &[Bytes]) -> Vec<u8> {
        let Some((first, others)) = values.split_first() else { return Vec::new() };
        let length = values.iter().map(Bytes::len).max().unwrap_or_default();
        // The bits that at least one of the other values has, and those that at least two have.
        let mut once = vec![0_u8; length];
        let mut twice = vec![0_u8; length];
        for other in others {
            for ((once, twice), byte) in once.iter_mut().zip(&mut twice).zip(other.iter()) {
                *twice |= *once & byte;
                *once |= byte;
            }
        }
        let first = first.iter().copied().chain(std::iter::repeat(0));
        for ((once, twice), first) in once.iter_mut().zip(twice).zip(first) {
            *once = match self {
                Self::OnlyFirst => first & !*once,
                Self::OnlyOthers => !first & *once,
                Self::FirstAndOthers => first & *once,
                Self::ExactlyOne => (first ^ *once) & !twice,
            };
        }
        once
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shorter_value_counts_as_if_zeros_followed() {
        let values = [Bytes::from_static(&[0b1100]), Bytes::from_static(&[0b1010, 1])];
        for (operation, result) in [
            (Bitwise::And, &[0b1000, 0][..]),
            (Bitwise::Or, &[0b1110, 1]),
            (Bitwise::Xor, &[0b0110, 1]),
            (Bitwise::Not, &[0b1111_0011]),
        ] {
            assert_eq!(operation.combine(&values), result, "{operation:?}");
            assert!(operation.combine(&[]).is_empty());
        }
    }
}
