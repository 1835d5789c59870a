//! Text, as editors and shells save it: UTF-8 or UTF-16, with or without a byte order mark, and with any line ends.

use std::borrow::Cow;

use crate::Problem;

/// The byte order mark in UTF-8.
pub const MARK: &[u8] = "\u{feff}".as_bytes();

const NOT_TEXT: Problem = "is not text in UTF-8 or UTF-16; save it as UTF-8";

/// The text of a file, with `\n` at the ends of its lines.
///
/// # Errors
/// The bytes have another encoding.
pub fn read(bytes: &[u8]) -> Result<String, Problem> {
    let text = String::from_utf8(to_utf8(bytes)?.into_owned()).map_err(|_| NOT_TEXT)?;
    Ok(if text.contains('\n') { text.replace("\r\n", "\n") } else { text.replace('\r', "\n") })
}

/// Removes a byte order mark, and converts UTF-16. Other bytes stay as they are, and are not checked.
///
/// # Errors
/// The bytes begin as UTF-16 does, but are not valid in it.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Problem> {
    let Some(unit) = unit_reader(bytes) else {
        return Ok(Cow::Borrowed(bytes.strip_prefix(MARK).unwrap_or(bytes)));
    };
    let (pairs, []) = bytes.as_chunks() else { return Err(NOT_TEXT) };
    let units = pairs.iter().copied().map(unit).skip_while(|unit| *unit == 0xfeff);
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.map(|text| Cow::Owned(text.into_bytes())).map_err(|_| NOT_TEXT)
}

/// Whether a text that begins with these bytes is in UTF-16.
#[must_use]
pub fn is_utf16(begin: &[u8]) -> bool {
    unit_reader(begin).is_some()
}

/// The first line that is not blank. It keeps its spaces, because a password may have them.
#[must_use]
pub fn first_line(text: &str) -> Option<&str> {
    let mut lines = text.lines().filter(|line| !line.is_empty());
    lines.clone().find(|line| !line.trim().is_empty()).or_else(|| lines.next())
}

/// Without a mark, the zero byte of a first letter in ASCII shows the order of the bytes.
fn unit_reader(begin: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match begin {
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}
