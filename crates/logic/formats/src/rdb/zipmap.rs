//! Zipmap, the oldest packed form of hashes.
//!
//! It has the number of fields in one byte, names and values in turn, and an end byte. Each text follows its length. A
//! value also has a count of unused bytes before it, and these bytes after it.

use super::cursor::Cursor;
use super::element::Element;
use super::value::Invalid;

const END: u8 = 0xff;
const LONG: u8 = 0xfe;

/// Checks the frame. Returns the names and values, and their number if the header has it.
pub(super) fn open(data: &[u8]) -> Result<(Cursor<'_>, Option<u64>), Invalid> {
    let mut cursor = Cursor(data.strip_suffix(&[END]).ok_or(Invalid::Value)?);
    let fields = cursor.byte()?;
    Ok((cursor, (fields < LONG).then_some(2 * u64::from(fields))))
}

pub(super) fn next<'d>(cursor: &mut Cursor<'d>, is_value: bool) -> Result<Element<'d>, Invalid> {
    let length = match cursor.byte()? {
        END => return Err(Invalid::Value),
        LONG => cursor.unsigned(4)? as usize,
        length => length.into(),
    };
    let unused = if is_value { cursor.byte()? } else { 0 };
    let text = cursor.take(length)?;
    cursor.take(unused.into())?;
    Ok(Element::Text(text))
}
