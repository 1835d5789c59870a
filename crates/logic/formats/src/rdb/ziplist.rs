//! Ziplist, the packed form of collections before Redis 7.0.
//!
//! It has its size and the offset of its last element in four bytes each, the number of elements in two, the elements, and
//! an end byte. An element has the size of the element before it, its encoding, and its content. The offset and these
//! sizes serve only to walk backwards, so the reader skips them.

use super::cursor::Cursor;
use super::element::Element;
use super::value::{Invalid, require};

const END: u8 = 0xff;
const LONG_SIZE: u8 = 0xfe;

/// Checks the frame. Returns the elements, and their number if the header has it.
pub(super) fn open(data: &[u8]) -> Result<(Cursor<'_>, Option<u64>), Invalid> {
    let mut cursor = Cursor(data.strip_suffix(&[END]).ok_or(Invalid::Value)?);
    require(cursor.unsigned(4)? == data.len() as u64)?;
    cursor.take(4)?;
    let count = cursor.unsigned(2)?;
    Ok((cursor, (count < u16::MAX.into()).then_some(count)))
}

pub(super) fn next<'d>(cursor: &mut Cursor<'d>) -> Result<Element<'d>, Invalid> {
    let previous_size = cursor.byte()?;
    require(previous_size != END)?;
    if previous_size == LONG_SIZE {
        cursor.take(4)?;
    }
    let first = cursor.byte()?;
    let length = match first {
        ..0x40 => first.into(),
        0x40..0x80 => usize::from(first & 0x3f) << 8 | usize::from(cursor.byte()?),
        0x80..0xc0 => u32::from_be_bytes(cursor.array()?) as usize,
        _ => return integer(first, cursor).map(Element::Integer),
    };
    cursor.take(length).map(Element::Text)
}

fn integer(encoding: u8, cursor: &mut Cursor) -> Result<i64, Invalid> {
    match encoding {
        0xf1..=0xfd => Ok((encoding - 0xf1).into()),
        0xfe => cursor.signed(1),
        0xc0 => cursor.signed(2),
        0xf0 => cursor.signed(3),
        0xd0 => cursor.signed(4),
        0xe0 => cursor.signed(8),
        _ => Err(Invalid::Value),
    }
}
