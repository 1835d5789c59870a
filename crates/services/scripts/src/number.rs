//! Numbers as text and as integers, in the forms that clients of Redis see.

/// Cuts off the fraction. A number out of range gives the least integer, as in Redis on x86-64.
pub(crate) fn truncate(number: f64) -> i64 {
    if number.abs() < 2f64.powi(63) { number as i64 } else { i64::MIN }
}

/// Writes a number as an argument of a command: with the fewest digits that give the same number again.
pub(crate) fn exact(number: f64) -> String {
    if number.abs() <= 2f64.powi(62) && number.fract() == 0.0 {
        return (number as i64).to_string();
    }
    let sign = if number.is_sign_negative() { "-" } else { "" };
    if !number.is_finite() {
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    let (mantissa, exponent) = scientific(&format!("{:e}", number.abs()));
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let last_place = exponent + 1 - digits;
    let is_plain = if last_place >= 0 { last_place < 8 } else { last_place > -7 || exponent.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{sign}{mantissa}e{exponent:+}") }
}

/// Writes a finite number as `%.*g` does in C.
pub(crate) fn rounded(number: f64, digits: usize) -> String {
    let (mantissa, exponent) = scientific(&format!("{number:.*e}", digits.saturating_sub(1)));
    if exponent < -4 || exponent >= digits as i32 {
        return format!("{}e{exponent:+03}", without_zeros(&mantissa));
    }
    without_zeros(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize)).to_owned()
}

fn scientific(text: &str) -> (String, i32) {
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    (mantissa.to_owned(), exponent.parse().unwrap_or(0))
}

fn without_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}
