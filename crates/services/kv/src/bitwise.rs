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
