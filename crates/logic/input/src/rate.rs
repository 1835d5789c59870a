//! Rates: `5/s`, `100/min`, `100/1m`, `1000 per hour`.

use crate::{Problem, duration, number};

const FORM: Problem = "must be a number of requests and a period, such as 100/1m or 5/s";

/// Reads a number of requests, and their period in milliseconds.
///
/// # Errors
/// The text is no rate.
pub fn parse(text: &str) -> Result<(u64, u64), Problem> {
    let (count, period) = text.split_once('/').or_else(|| text.split_once(" per ")).ok_or(FORM)?;
    let one = if period.trim_start().starts_with(char::is_alphabetic) { "1" } else { "" };
    let period = duration::parse(&format!("{one}{period}")).and_then(duration::whole_milliseconds);
    number::parse(count).ok().zip(period.ok()).ok_or(FORM)
}

/// Reads requests per second: a rate, or a number alone.
///
/// # Errors
/// The text is no rate, or it has a fraction of a request in each second.
pub fn per_second(text: &str) -> Result<u32, Problem> {
    if number::is_whole(text) {
        return number::parse(text);
    }
    let (count, period_ms) = parse(text)?;
    let (thousands, period_ms) = (u128::from(count) * 1_000, u128::from(period_ms));
    if thousands.checked_rem(period_ms) != Some(0) {
        return Err("must be a whole number of requests in each second, such as 100/s or 6000/min");
    }
    (thousands / period_ms).try_into().map_err(|_| "is too large")
}
