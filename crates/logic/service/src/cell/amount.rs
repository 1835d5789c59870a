//! Exact numbers for running sums. Rounding would make a total depend on the order of its parts, and wrapping would lose it.

use std::ops::{Add, Sub};

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{BigDecimal, ToPrimitive};

use super::{Kind, integer};

/// The most digits of a text that counts as a number, and its largest exponent. Every double fits.
const DIGITS_MAX: usize = 700;
/// The most words of a stored amount. Sums of such numbers need fewer.
const WORDS_MAX: usize = 128;
/// Doubles represent every integer below this.
const EXACT_DOUBLE_MAX: f64 = (1_u64 << 53) as f64;
const SIGN: u64 = 1 << 63;

/// A decimal number. Nearly all are integers, which need no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Amount {
    Integer(i64),
    Decimal(BigDecimal),
}

impl Amount {
    pub(super) const ZERO: Self = Self::Integer(0);

    /// Reads a finite number: a score in a sorted set, and text elsewhere.
    pub(super) fn parse(bytes: &[u8], kind: Kind) -> Option<Self> {
        if kind != Kind::SortedSet {
            return integer(bytes).map(Self::Integer).or_else(|| Self::parse_decimal(bytes));
        }
        let score = score_of(u64::from_be_bytes(bytes.try_into().ok()?));
        if score.fract() == 0.0 && score.abs() < EXACT_DOUBLE_MAX {
            return Some(Self::Integer(score as i64));
        }
        // These are the fewest digits that read back as the same double.
        Self::parse_decimal(format!("{score:e}").as_bytes())
    }

    fn parse_decimal(text: &[u8]) -> Option<Self> {
        if text.len() > DIGITS_MAX {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        // The library would also accept underscores.
        text.parse::<f64>().ok()?;
        let number: BigDecimal = text.parse().ok()?;
        (number.fractional_digit_count().unsigned_abs() <= DIGITS_MAX as u64).then(|| number.into())
    }

    /// The bytes that [`Amount::parse`] reads. A score is rounded to the nearest double.
    pub(super) fn to_bytes(&self, kind: Kind) -> Vec<u8> {
        let score = |score| sortable_score(score).to_be_bytes().to_vec();
        match (self, kind) {
            (Self::Integer(number), Kind::SortedSet) => score(*number as f64),
            (Self::Integer(number), _) => number.to_string().into_bytes(),
            (Self::Decimal(number), Kind::SortedSet) => {
                score(number.to_scientific_notation().parse().expect("the text is a number"))
            }
            (Self::Decimal(number), _) => number.to_plain_string().into_bytes(),
        }
    }

    /// The stored form: an integer, or the scale and then the digits in two's complement, the lowest word first.
    pub(super) fn to_words(&self) -> Vec<i64> {
        let (digits, scale) = match self {
            Self::Integer(number) => return vec![*number],
            Self::Decimal(number) => number.as_bigint_and_exponent(),
        };
        let mut bytes = digits.to_signed_bytes_le();
        let sign_extension = if digits < BigInt::ZERO { 0xff } else { 0 };
        bytes.resize(bytes.len().next_multiple_of(8), sign_extension);
        let words = bytes.as_chunks().0.iter().map(|word| i64::from_le_bytes(*word));
        std::iter::once(scale).chain(words).collect()
    }

    /// Reads the stored form. The limits keep a malformed cell from taking unbounded memory.
    pub(super) fn from_words(mut words: impl Iterator<Item = i64>) -> Self {
        let first = words.next().unwrap_or(0);
        let digits: Vec<u8> = words.take(WORDS_MAX).flat_map(i64::to_le_bytes).collect();
        if digits.is_empty() {
            return Self::Integer(first);
        }
        let scale_max = 3 * DIGITS_MAX as i64;
        BigDecimal::new(BigInt::from_signed_bytes_le(&digits), first.clamp(-scale_max, scale_max)).into()
    }

    /// The lowest 64 bits of an integer.
    pub(super) fn wrapped(self) -> Self {
        match self {
            Self::Decimal(number) => Self::Integer(number.to_i128().unwrap_or(0) as i64),
            integer => integer,
        }
    }

    fn into_decimal(self) -> BigDecimal {
        match self {
            Self::Integer(number) => number.into(),
            Self::Decimal(number) => number,
        }
    }
}

impl From<BigDecimal> for Amount {
    fn from(number: BigDecimal) -> Self {
        let number = number.normalized();
        number.to_i64().filter(|_| number.is_integer()).map_or(Self::Decimal(number), Self::Integer)
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        if let (Self::Integer(left), Self::Integer(right)) = (&self, &other)
            && let Some(sum) = left.checked_add(*right)
        {
            return Self::Integer(sum);
        }
        (self.into_decimal() + other.into_decimal()).into()
    }
}

impl Sub for Amount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        if let (Self::Integer(left), Self::Integer(right)) = (&self, &other)
            && let Some(difference) = left.checked_sub(*right)
        {
            return Self::Integer(difference);
        }
        (self.into_decimal() - other.into_decimal()).into()
    }
}

/// A number in the order of the scores. Both zeros have the same one.
#[must_use]
#[inline]
pub fn sortable_score(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// The inverse of [`sortable_score`].
#[must_use]
#[inline]
pub fn score_of(number: u64) -> f64 {
    f64::from_bits(if number & SIGN == 0 { !number } else { number ^ SIGN })
}

#[cfg(test)]
mod tests {
    use proptest::num::f64::{NEGATIVE, NORMAL, POSITIVE, SUBNORMAL, ZERO};
    use proptest::prelude::*;

    use super::*;

    fn stored(amount: &Amount) -> Amount {
        Amount::from_words(amount.to_words().into_iter())
    }

    proptest! {
        #[test]
        fn stored_difference_leads_from_any_score_to_any_other(
            scores in [NEGATIVE | POSITIVE | NORMAL | SUBNORMAL | ZERO; 2],
        ) {
            let [before, after] = scores.map(|score| sortable_score(score).to_be_bytes());
            let parse = |bytes: [u8; 8]| Amount::parse(&bytes, Kind::SortedSet).expect("it is finite");
            let sum = parse(before) + stored(&(parse(after) - parse(before)));
            prop_assert_eq!(sum.to_bytes(Kind::SortedSet), after);
        }

        #[test]
        fn integers_add_without_wrapping(numbers in any::<[i64; 4]>()) {
            let sum = numbers.iter().fold(Amount::ZERO, |sum, number| stored(&(sum + Amount::Integer(*number))));
            let expected: i128 = numbers.into_iter().map(i128::from).sum();
            prop_assert_eq!(sum.to_bytes(Kind::String), expected.to_string().into_bytes());
            prop_assert_eq!(sum.wrapped(), Amount::Integer(expected as i64));
        }
    }

    #[test]
    fn only_finite_numbers_of_bounded_size_are_read() {
        for text in ["", "inf", "nan", "1_0", " 1", "1e999999999", "1e-999999999", &"1".repeat(701)] {
            assert_eq!(Amount::parse(text.as_bytes(), Kind::String), None, "{text}");
        }
        assert_eq!(Amount::parse(b"5.0e3", Kind::String), Some(Amount::Integer(5000)));
    }
}
