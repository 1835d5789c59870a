//! Reads the elements of a packed collection in any of its forms, without allocation.

use super::cursor::Cursor;
use super::element::Element;
use super::value::{Invalid, require};
use super::{listpack, ziplist, zipmap};

#[derive(Clone, Copy)]
pub(super) enum Form {
    Listpack,
    Ziplist,
    Zipmap,
    /// The width and the number of the integers in four bytes each, and then the integers.
    Intset,
}

/// The unread elements.
#[derive(Clone)]
pub(super) struct Packed<'d> {
    form: Form,
    cursor: Cursor<'d>,
    /// The bytes of each integer of an intset.
    width: usize,
    count_declared: Option<u64>,
    count_read: u64,
}

impl<'d> Packed<'d> {
    pub(super) fn open(form: Form, data: &'d [u8]) -> Result<Self, Invalid> {
        let mut width = 0;
        let (cursor, count_declared) = match form {
            Form::Listpack => listpack::open(data)?,
            Form::Ziplist => ziplist::open(data)?,
            Form::Zipmap => zipmap::open(data)?,
            Form::Intset => {
                let mut cursor = Cursor(data);
                width = cursor.unsigned(4)? as usize;
                require(matches!(width, 2 | 4 | 8))?;
                let count = cursor.unsigned(4)?;
                (cursor, Some(count))
            }
        };
        Ok(Self { form, cursor, width, count_declared, count_read: 0 })
    }

    /// Whether an element follows. At the end, checks the number of elements against the header.
    pub(super) fn has_more(&self) -> Result<bool, Invalid> {
        let has_more = !self.cursor.0.is_empty();
        require(has_more || self.count_declared.is_none_or(|count| count == self.count_read))?;
        Ok(has_more)
    }

    /// Takes an element, which must exist.
    pub(super) fn element(&mut self) -> Result<Element<'d>, Invalid> {
        self.count_read += 1;
        match self.form {
            Form::Listpack => listpack::next(&mut self.cursor),
            Form::Ziplist => ziplist::next(&mut self.cursor),
            Form::Zipmap => zipmap::next(&mut self.cursor, self.count_read.is_multiple_of(2)),
            Form::Intset => self.cursor.signed(self.width).map(Element::Integer),
        }
    }
}
