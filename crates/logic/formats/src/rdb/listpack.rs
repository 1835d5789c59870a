//! Listpack, the packed form of collections since Redis 7.0, and of all streams.
//!
//! It has its size in four bytes, the number of elements in two, the elements, and an end byte. An element has its
//! encoding, its content, and then the size of both, so that Redis can walk backwards.

use super::cursor::Cursor;
use super::element::Element;
use super::value::{Invalid, require};

const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;
const TEXT_32: u8 = 0xf0;
/// The first byte of a wide integer, and the number of bytes that follow.
const INTEGERS: [(u8, usize); 4] = [(0xf1, 2), (0xf2, 3), (0xf3, 4), (0xf4, 8)];

/// Checks the frame. Returns the elements, and their number if the header has it.
pub(super) fn open(data: &[u8]) -> Result<(Cursor<'_>, Option<u64>), Invalid> {
    let mut cursor = Cursor(data.strip_suffix(&[END]).ok_or(Invalid::Value)?);
    require(cursor.unsigned(4)? == data.len() as u64)?;
    let count = cursor.unsigned(2)?;
    Ok((cursor, (count < u16::MAX.into()).then_some(count)))
}

pub(super) fn next<'d>(cursor: &mut Cursor<'d>) -> Result<Element<'d>, Invalid> {
    let unread = cursor.0.len();
    let element = content(cursor)?;
    let size = unread - cursor.0.len();
    // At the limits of a width, some servers write a leading zero and others do not.
    let digits = size_digits(size + usize::from(cursor.0.first() == Some(&0)));
    require(back_size(size, digits).eq(cursor.take(digits)?.iter().copied()))?;
    Ok(element)
}

fn content<'d>(cursor: &mut Cursor<'d>) -> Result<Element<'d>, Invalid> {
    let first = cursor.byte()?;
    let length = match first {
        ..0x80 => return Ok(Element::Integer(first.into())),
        0x80..0xc0 => usize::from(first & 0x3f),
        0xc0..0xe0 => {
            return Ok(Element::Integer((i16::from_be_bytes([first, cursor.byte()?]) << 3 >> 3).into()));
        }
        0xe0..TEXT_32 => usize::from(first & 0x0f) << 8 | usize::from(cursor.byte()?),
        TEXT_32 => cursor.unsigned(4)? as usize,
        _ => {
            let (_, bytes) = INTEGERS.into_iter().find(|(code, _)| *code == first).ok_or(Invalid::Value)?;
            return cursor.signed(bytes).map(Element::Integer);
        }
    };
    cursor.take(length).map(Element::Text)
}

/// The number of digits of seven bits in a size.
fn size_digits(size: usize) -> usize {
    size.max(1).ilog2() as usize / 7 + 1
}

/// The size after an element. All digits but the first have the highest bit set.
fn back_size(size: usize, digits: usize) -> impl Iterator<Item = u8> {
    (0..digits)
        .rev()
        .map(move |digit| (size >> (7 * digit)) as u8 & 0x7f | if digit + 1 < digits { 0x80 } else { 0 })
}

/// A listpack under construction.
#[derive(Default)]
pub(super) struct Builder {
    elements: Vec<u8>,
    count: u16,
}

impl Builder {
    pub(super) fn text(&mut self, text: &[u8]) {
        let start = self.elements.len();
        match text.len() {
            length @ ..0x40 => self.elements.push(0x80 | length as u8),
            length @ 0x40..0x1000 => self.elements.extend((0xe000 | length as u16).to_be_bytes()),
            length => {
                self.elements.push(TEXT_32);
                self.elements.extend((length as u32).to_le_bytes());
            }
        }
        self.elements.extend_from_slice(text);
        self.end_element(start);
    }

    pub(super) fn integer(&mut self, number: i64) {
        let start = self.elements.len();
        match number {
            0..0x80 => self.elements.push(number as u8),
            -0x1000..0x1000 => self.elements.extend((0xc000 | number as u16 & 0x1fff).to_be_bytes()),
            _ => {
                let fits = |(_, bytes): &(u8, usize)| matches!(number >> (8 * bytes - 1), 0 | -1);
                let (code, bytes) = INTEGERS.into_iter().find(fits).expect("eight bytes hold each integer");
                self.elements.push(code);
                self.elements.extend(number.to_le_bytes().into_iter().take(bytes));
            }
        }
        self.end_element(start);
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let size = (HEADER_BYTES + self.elements.len() + 1) as u32;
        [size.to_le_bytes().as_slice(), &self.count.to_le_bytes(), &self.elements, &[END]].concat()
    }

    fn end_element(&mut self, start: usize) {
        let size = self.elements.len() - start;
        // Redis 7 needs the leading zero at the limit of each width but the first.
        self.elements.extend(back_size(size, if size < 0x80 { 1 } else { size_digits(size + 1) }));
        self.count = self.count.saturating_add(1);
    }
}
