//! Reads a double with the syntax of `strtod` in C.

use super::hexadecimal;

/// Reads a score, as ZADD does. Refuses NaN, spaces, and a number that rounds to zero or to infinity.
pub fn parse(text: &[u8]) -> Option<f64> {
    scan(text).filter(|scanned| scanned.is_in_range).map(|scanned| scanned.number)
}

/// Reads a bound without its `(`, as ZCOUNT does.
///
/// An empty text is zero, spaces may lead, a zero byte ends the text, and a number may round to zero or to infinity.
pub fn parse_bound(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next()?;
    if text.is_empty() {
        return Some(0.0);
    }
    let start = text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r'))?;
    scan(text.get(start..)?).map(|scanned| scanned.number)
}

struct Scanned {
    number: f64,
    is_in_range: bool,
}

fn scan(text: &[u8]) -> Option<Scanned> {
    let text = str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (size, digits, exponent_marks) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => {
            let digits = unsigned.get(2..)?;
            (hexadecimal::parse(digits)?, digits, ['p', 'P'])
        }
        [b'0'..=b'9' | b'.' | b'i' | b'I', ..] => (unsigned.parse::<f64>().ok()?, unsigned, ['e', 'E']),
        _ => return None,
    };
    let is_in_range = if size == 0.0 {
        digits.split(exponent_marks).next()?.bytes().all(|byte| matches!(byte, b'0' | b'.'))
    } else {
        size.is_finite() || unsigned.starts_with(['i', 'I'])
    };
    Some(Scanned { number: if text.starts_with('-') { -size } else { size }, is_in_range })
}
