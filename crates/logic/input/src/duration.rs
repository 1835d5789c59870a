//! Durations: `500ms`, `90s`, `1h30m`, `1.5 hours`, `1w`.

use std::time::Duration;

use crate::{Problem, number};

const FORM: Problem = "must be a duration, such as 500ms, 30s, 1h30m or 7d";
const TOO_LONG: Problem = "is too long";
const NO_UNIT: Problem = "needs a unit behind each number: ms, s, m, h, d or w";
/// `humantime` panics if the terms add up to exactly 2^64 seconds, which takes more digits than these.
const DIGITS_MAX: usize = 18;

/// Reads a duration with units.
///
/// # Errors
/// The text is no duration, or a number in it has no unit.
pub fn parse(text: &str) -> Result<Duration, Problem> {
    // Each piece is the number before a unit, or empty. `humantime` would read "1 5s" as 15 seconds.
    let mut amounts = text.split(char::is_alphabetic).map(str::trim);
    if amounts.any(|amount| amount.contains(char::is_whitespace)) || text.trim().ends_with(char::is_numeric) {
        return Err(NO_UNIT);
    }
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err("has the unit M, which may be minutes or months; write min, or a number of days");
    }
    if text.bytes().filter(u8::is_ascii_digit).count() > DIGITS_MAX {
        return Err(TOO_LONG);
    }
    humantime::parse_duration(&text.to_lowercase().replace('_', "")).map_err(|_| FORM)
}

/// Reads milliseconds: a duration, or a number alone.
///
/// # Errors
/// Those of [`parse`]; the duration has a fraction of a millisecond.
pub fn milliseconds(text: &str) -> Result<u64, Problem> {
    if number::is_whole(text) { number::parse(text) } else { whole_milliseconds(parse(text)?) }
}

/// Reads seconds: a duration, or a number alone.
///
/// # Errors
/// Those of [`parse`]; the duration has a fraction of a second.
pub fn seconds(text: &str) -> Result<u64, Problem> {
    if number::is_whole(text) { number::parse(text) } else { whole_seconds(parse(text)?) }
}

/// The milliseconds of a duration.
///
/// # Errors
/// It has a fraction of a millisecond, or is too long.
pub fn whole_milliseconds(duration: Duration) -> Result<u64, Problem> {
    if !duration.subsec_nanos().is_multiple_of(1_000_000) {
        return Err("must be whole milliseconds");
    }
    duration.as_millis().try_into().map_err(|_| TOO_LONG)
}

/// The seconds of a duration.
///
/// # Errors
/// It has a fraction of a second.
pub fn whole_seconds(duration: Duration) -> Result<u64, Problem> {
    if duration.subsec_nanos() == 0 { Ok(duration.as_secs()) } else { Err("must be whole seconds") }
}
