//! Reads the parts of all values: lengths, strings, and sequences of items.
//!
//! A string has a length before it, or is a short integer, or is compressed. The reader of a file passes a long sequence on in
//! pieces, and skips a string that is too long for its memory.

use std::borrow::Cow;
use std::io::BufRead;

use bytes::Bytes;

use super::budget::{Budget, ELEMENT_BYTES};
use super::cursor::Cursor;
use super::packed::{Form, Packed};
use super::record::Skip;
use super::source::Source;
use super::template::Templates;
use super::value::{Invalid, Value};
use super::{code, lzf};

/// The memory from which on the reader of a file ends a piece.
const PIECE_BYTES: usize = 4 << 20;
/// The most memory of a piece. The groups of a stream are one piece.
pub(super) const PIECE_BYTES_MAX: usize = 128 << 20;
/// The longest string that the reader of a file keeps.
pub(super) const STRING_BYTES_MAX: usize = 64 << 20;
/// No server writes a longer string, so such a length is damage.
pub(super) const LENGTH_MAX: usize = u32::MAX as usize;

/// Receives each piece of a value but the last.
pub(super) type Sink<'s> = &'s mut dyn FnMut(Value) -> Result<(), Invalid>;

pub(super) struct Reader<'d> {
    pub(super) source: Source<'d>,
    pub(super) budget: Budget,
    /// The reason why the current value is incomplete.
    pub(super) skipped: Option<Skip>,
    pub(super) templates: Templates,
}

impl<'d> Reader<'d> {
    pub(super) fn new(data: &'d [u8], bytes_max: usize) -> Self {
        Self::of(Source::Payload(Cursor(data)), bytes_max)
    }

    pub(super) fn of_file(input: &'d mut dyn BufRead) -> Self {
        Self::of(Source::file(input), PIECE_BYTES_MAX)
    }

    fn of(source: Source<'d>, bytes_max: usize) -> Self {
        Self { source, budget: Budget::new(bytes_max), skipped: None, templates: Templates::new() }
    }

    pub(super) fn is_of_file(&self) -> bool {
        matches!(self.source, Source::File(_))
    }

    /// A length, or another number in the same encoding.
    pub(super) fn number(&mut self) -> Result<u64, Invalid> {
        let first = self.source.byte()?;
        self.number_after(first)
    }

    /// A time in milliseconds. A negative time stands for none.
    pub(super) fn time(&mut self) -> Result<Option<u64>, Invalid> {
        Ok(i64::from_le_bytes(self.source.array()?).try_into().ok())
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

    /// The content of a string. In a payload, it costs nothing unless it needs decoding. A skipped string is empty.
    pub(super) fn content(&mut self) -> Result<Cow<'d, [u8]>, Invalid> {
        let number = match self.source.byte()? {
            code::INTEGER_8 => i8::from_le_bytes(self.source.array()?).into(),
            code::INTEGER_16 => i16::from_le_bytes(self.source.array()?).into(),
            code::INTEGER_32 => i32::from_le_bytes(self.source.array()?),
            code::COMPRESSED => return self.decompressed(),
            first => return self.plain(first),
        };
        let digits = number.to_string();
        self.budget.charge(digits.len())?;
        Ok(digits.into_bytes().into())
    }

    /// Passes over a string of any length, without decoding it.
    pub(super) fn skip_string(&mut self) -> Result<(), Invalid> {
        let stored = match self.source.byte()? {
            code::INTEGER_8 => 1,
            code::INTEGER_16 => 2,
            code::INTEGER_32 => 4,
            code::COMPRESSED => {
                let compressed = self.number()?;
                let _length = self.number()?;
                compressed
            }
            first => self.number_after(first)?,
        };
        self.source.skip(stored.try_into().map_err(|_| Invalid::Value)?)
    }

    /// A count and that many items. The count is untrusted, so it reserves no memory.
    pub(super) fn counted<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Invalid>,
    ) -> Result<Vec<T>, Invalid> {
        (0..self.number()?).map(|_| item(self)).collect()
    }

    /// A count and that many parts, each of which adds items. Returns the items that `sink` has not received.
    pub(super) fn in_pieces<T>(
        &mut self,
        sink: impl FnMut(Vec<T>) -> Result<(), Invalid>,
        part: impl FnMut(&mut Self, &mut Vec<T>) -> Result<(), Invalid>,
    ) -> Result<Vec<T>, Invalid> {
        let count = self.number()?;
        self.in_pieces_of(count, sink, part)
    }

    /// As [`Self::in_pieces`], for parts without a count before them.
    pub(super) fn in_pieces_of<T>(
        &mut self,
        count: u64,
        mut sink: impl FnMut(Vec<T>) -> Result<(), Invalid>,
        mut part: impl FnMut(&mut Self, &mut Vec<T>) -> Result<(), Invalid>,
    ) -> Result<Vec<T>, Invalid> {
        let mut items = Vec::new();
        for _ in 0..count {
            if self.is_of_file() && self.budget.spent() >= PIECE_BYTES {
                let piece = std::mem::take(&mut items);
                if self.skipped.is_none() && !piece.is_empty() {
                    sink(piece)?;
                }
                self.budget.reset();
            }
            part(self, &mut items)?;
        }
        Ok(items)
    }

    /// A string that holds a packed collection. An item may take several elements.
    pub(super) fn packed<T>(
        &mut self,
        form: Form,
        item: impl Fn(&mut Packed, &mut Budget) -> Result<T, Invalid>,
    ) -> Result<Vec<T>, Invalid> {
        let (data, mut items) = (self.content()?, Vec::new());
        if self.skipped.is_some() {
            return Ok(items);
        }
        let mut packed = Packed::open(form, &data)?;
        while packed.has_more()? {
            items.push(item(&mut packed, &mut self.budget)?);
        }
        Ok(items)
    }

    fn number_after(&mut self, first: u8) -> Result<u64, Invalid> {
        match first {
            ..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.source.byte()?]).into()),
            code::LENGTH_32 => Ok(u32::from_be_bytes(self.source.array()?).into()),
            code::LENGTH_64 => Ok(u64::from_be_bytes(self.source.array()?)),
            _ => Err(Invalid::Value),
        }
    }

    fn plain(&mut self, first: u8) -> Result<Cow<'d, [u8]>, Invalid> {
        let length = self.number_after(first)?.try_into().map_err(|_| Invalid::Value)?;
        if self.skips(length, length)? {
            return Ok(Cow::default());
        }
        if self.is_of_file() {
            self.budget.charge(length)?;
        }
        self.source.take(length)
    }

    fn decompressed(&mut self) -> Result<Cow<'d, [u8]>, Invalid> {
        let (compressed, length) = (self.length()?, self.length()?);
        if self.skips(compressed, length.max(compressed))? {
            return Ok(Cow::default());
        }
        let data = self.source.take(compressed)?;
        self.budget.charge(length)?;
        lzf::decompress(&data, length).map(Cow::Owned).ok_or(Invalid::Value)
    }

    /// Skips the `stored` bytes of a string in a file, if its `length` is too much.
    fn skips(&mut self, stored: usize, length: usize) -> Result<bool, Invalid> {
        if !self.is_of_file() || length <= STRING_BYTES_MAX {
            return Ok(false);
        }
        self.skipped = Some(Skip::TooLong(length));
        if length > LENGTH_MAX { Err(Invalid::Value) } else { self.source.skip(stored).map(|()| true) }
    }

    fn length(&mut self) -> Result<usize, Invalid> {
        self.number()?.try_into().map_err(|_| Invalid::Value)
    }
}
