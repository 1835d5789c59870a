//! Sizes in bytes: `67108864`, `64MiB`, `512Mi`, `1.5GB`.
//!
//! `MB` is a power of ten. `MiB`, `Mi` and `M` are a power of two. Capitals do not matter.

use parse_size::{Config, Error};

use crate::{Problem, number};

const FORM: Problem = "must be a size, such as 268435456, 256MiB or 1.5GB";
/// A `u64` holds every number with this many digits.
const DIGITS_MAX: usize = 19;

/// Reads a number of bytes.
///
/// # Errors
/// The text is no size, or the size does not fit into 64 bits.
pub fn parse(text: &str) -> Result<u64, Problem> {
    if number::is_whole(text) {
        return number::parse(text);
    }
    let (amount, unit) = number::split(text)?;
    let unit = unit.to_ascii_lowercase();
    let config = match unit.as_bytes() {
        b"b" | b"byte" | b"bytes" => return number::parse(&amount).map_err(|_| FORM),
        [b'k' | b'm' | b'g' | b't' | b'p', rest @ ..] => match rest {
            b"b" => Config::new().with_decimal(),
            b"" | b"i" | b"ib" => Config::new().with_binary(),
            _ => return Err(FORM),
        },
        _ => return Err(FORM),
    };
    if amount.len() > DIGITS_MAX {
        return Err("has too many digits");
    }
    match config.parse_size(format!("{amount}{unit}")) {
        Err(Error::PosOverflow) => Err("is too large"),
        size => size.map_err(|_| FORM),
    }
}
