//! Prints a double, with or without an exponent.

use super::grisu::{self, Decimal};

/// An integer up to this size has all its digits.
const INTEGER_MAX: f64 = (1u64 << 62) as f64;

/// The text of a score, as in the reply to ZSCORE.
pub fn text(number: f64) -> String {
    let size = number.abs();
    let unsigned = if size.is_nan() {
        return "nan".to_owned();
    } else if size.is_infinite() {
        "inf".to_owned()
    } else if size <= INTEGER_MAX && size.fract() == 0.0 {
        (size as u64).to_string()
    } else {
        layout(grisu::decimal(size))
    };
    if number.is_sign_negative() { format!("-{unsigned}") } else { unsigned }
}

fn layout(Decimal { digits, exponent }: Decimal) -> String {
    let mut digits = digits.to_string();
    let before_point = digits.len() as i32 + exponent;
    let scientific = before_point - 1;
    if (0..8).contains(&exponent) {
        return digits + &"0".repeat(exponent as usize);
    }
    if exponent < 0 && (exponent > -7 || scientific.abs() < 4) {
        if before_point <= 0 {
            return format!("0.{}{digits}", "0".repeat(before_point.unsigned_abs() as usize));
        }
        digits.insert(before_point as usize, '.');
        return digits;
    }
    if digits.len() > 1 {
        digits.insert(1, '.');
    }
    format!("{digits}e{scientific:+}")
}
