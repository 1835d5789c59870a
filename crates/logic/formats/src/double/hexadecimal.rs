//! Reads hexadecimal floats such as `0x1.8p3`.

/// The exponent of the smallest double.
const EXPONENT_MIN: i64 = -1074;

/// Reads the text after `0x`, and rounds to the nearest double.
pub(super) fn parse(text: &str) -> Option<f64> {
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && part.is_empty() {
        return None;
    }
    let mut exponent = exponent_of(exponent)? - 4 * part.len() as i64;
    let mut fraction = 0u64;
    for digit in whole.chars().chain(part.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if fraction >> 60 == 0 {
            fraction = fraction << 4 | digit;
        } else {
            // The lowest bit records that more follows, which decides a tie.
            fraction |= u64::from(digit != 0);
            exponent += 4;
        }
    }
    Some(if fraction == 0 { 0.0 } else { round(fraction, exponent) })
}

fn exponent_of(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let add = |sum: i64, digit: char| Some((sum * 10 + i64::from(digit.to_digit(10)?)).min(1 << 40));
    let size = digits.chars().try_fold(0, add).filter(|_| !digits.is_empty())?;
    Some(if text.starts_with('-') { -size } else { size })
}

/// The double nearest to `fraction * 2^exponent`. A tie goes to the even double.
fn round(fraction: u64, exponent: i64) -> f64 {
    let shift = fraction.leading_zeros();
    let (fraction, exponent) = (u128::from(fraction << shift), exponent - i64::from(shift));
    let last_bit = (exponent + 11).max(EXPONENT_MIN);
    if last_bit > 971 {
        return f64::INFINITY;
    }
    let dropped = (last_bit - exponent).min(66);
    let is_odd = fraction >> dropped & 1;
    let kept = (fraction + (1 << (dropped - 1)) - 1 + is_odd) >> dropped;
    // The leading bit and a carry add to the exponent's field.
    f64::from_bits((((last_bit - EXPONENT_MIN) as u64) << 52) + kept as u64)
}
