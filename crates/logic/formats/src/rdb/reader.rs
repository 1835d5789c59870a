//! Reads the parts of all values: lengths, strings, and sequences of items.
//!
//! A string has a length before it, or is a short integer, or is compressed.

use std::borrow::Cow;

use bytes::Bytes;

use super::budget::{Budget, ELEMENT_BYTES};
use super::cursor::Cursor;
use super::packed::{Form, Packed};
use super::value::Invalid;
use super::{code, lzf};

pub(super) struct Reader<'d> {
    pub(super) cursor: Cursor<'d>,
    pub(super) budget: Budget,
}

impl<'d> Reader<'d> {
    pub(super) fn new(data: &'d [u8], bytes_max: usize) -> Self {
        Self { cursor: Cursor(data), budget: Budget::new(bytes_max) }
    }

    /// A length, or another number in the same encoding.
    pub(super) fn number(&mut self) -> Result<u64, Invalid> {
        match self.cursor.byte()? {
            first @ ..0x40 => Ok(first.into()),
            first @ 0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.cursor.byte()?]).into()),
            code::LENGTH_32 => Ok(u32::from_be_bytes(self.cursor.array()?).into()),
            code::LENGTH_64 => Ok(u64::from_be_bytes(self.cursor.array()?)),
            _ => Err(Invalid::Value),
        }
    }

    /// A time in milliseconds. A negative time stands for none.
    pub(super) fn time(&mut self) -> Result<Option<u64>, Invalid> {
        Ok(self.cursor.signed(8)?.try_into().ok())
    }

    /// A string that is a whole value. It costs only its bytes.
    pub(super) fn string(&mut self) -> Result<Bytes, Invalid> {
        match self.content()? {
            Cow::Borrowed(text) => {
                self.budget.charge(text.len())?;
                Ok(Bytes::copy_from_slice(text))
            }
            Cow::Owned(text) => Ok(text.into()),
        }
    }

    /// A string that is an element of a collection.
    pub(super) fn element(&mut self) -> Result<Bytes, Invalid> {
        self.budget.charge(ELEMENT_BYTES)?;
        self.string()
    }

    /// The content of a string. It costs nothing unless it needs decoding.
    pub(super) fn content(&mut self) -> Result<Cow<'d, [u8]>, Invalid> {
        match self.cursor.0.first() {
            Some(&(code::INTEGER_8..=code::INTEGER_32)) => {
                let bytes = 1 << (self.cursor.byte()? - code::INTEGER_8);
                let digits = self.cursor.signed(bytes)?.to_string();
                self.budget.charge(digits.len())?;
                Ok(digits.into_bytes().into())
            }
            Some(&code::COMPRESSED) => {
                self.cursor.byte()?;
                let (compressed, length) = (self.length()?, self.length()?);
                let data = self.cursor.take(compressed)?;
                self.budget.charge(length)?;
                lzf::decompress(data, length).map(Cow::Owned).ok_or(Invalid::Value)
            }
            _ => {
                let length = self.length()?;
                self.cursor.take(length).map(Cow::Borrowed)
            }
        }
    }

    /// A count and so many items. The count is untrusted, so it reserves no memory.
    pub(super) fn counted<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Invalid>,
    ) -> Result<Vec<T>, Invalid> {
        (0..self.number()?).map(|_| item(self)).collect()
    }

    /// A string that holds a packed collection. An item may take several elements.
    pub(super) fn packed<T>(
        &mut self,
        form: Form,
        item: impl Fn(&mut Packed, &mut Budget) -> Result<T, Invalid>,
    ) -> Result<Vec<T>, Invalid> {
        let data = self.content()?;
        let mut packed = Packed::open(form, &data)?;
        let mut items = Vec::new();
        while packed.has_more()? {
            items.push(item(&mut packed, &mut self.budget)?);
        }
        Ok(items)
    }

    fn length(&mut self) -> Result<usize, Invalid> {
        self.number()?.try_into().map_err(|_| Invalid::Value)
    }
}
