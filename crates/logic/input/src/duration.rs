//! Durations: `500ms`, `90s`, `1h30m`, `1.5 hours`, `1w`.

use std::time::Duration;

use crate::{Problem, number};

const FORM: Problem = "must be a duration, such as 500ms, 30s, 1h30m or 7d";
const TOO_LONG: Problem = "is too long";

/// Reads a duration with units.
///
/// # Errors
/// The text is no duration, or a number in it has no unit.
pub fn parse(text: &str) -> Result<Duration, Problem> {
    let (mut rest, mut sum) = (text, Duration::ZERO);
    loop {
        let (amount, behind) = number::split(rest)?;
        let (unit, behind) =
            behind.split_at(behind.find(|letter: char| !letter.is_alphabetic()).unwrap_or(behind.len()));
        sum = sum.checked_add(term(&amount, unit)?).ok_or(TOO_LONG)?;
        if behind.trim().is_empty() {
            return Ok(sum);
        }
        rest = behind;
    }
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

fn term(amount: &str, unit: &str) -> Result<Duration, Problem> {
    match (amount, unit) {
        ("", _) => Err(FORM),
        (_, "") => Err("needs a unit behind each number: ms, s, m, h, d or w"),
        (_, "M") => Err("has the unit M, which may be minutes or months; write min, or a number of days"),
        _ => {
            humantime::parse_duration(&format!("{amount}{}", unit.to_lowercase())).map_err(
                |error| match error {
                    humantime::DurationError::NumberOverflow if !amount.contains('.') => TOO_LONG,
                    _ => FORM,
                },
            )
        }
    }
}
