//! The stored form of a string in a strong bucket, if it is long or a command has changed a part of it.
//!
//! A long string that was written whole has *one piece*: a single page with all its bytes. After a small change, the bytes lie in pages
//! of a fixed size. Such a page may be short or absent, and then the rest of it is zeros. The pages of a long string belong to an
//! [object](super::Home), so its TTL and its name change without them.
//!
//! The header contains the generation, the length, the length before its last change, a checksum of the pages, and the edits of that
//! change. An edit is an offset, and the XOR of the old and the new bytes. So a watch can step from one value to the next or to
//! the previous one, by the headers in the log alone.
//!
//! Invariant: a string never shrinks while it has pages. A string that replaces it has another generation or object, so it reads no old
//! page.

use bytes::Bytes;
use slipring_model::{Error, limits};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Home, ShardRecord, damaged};
use crate::Kind;
use crate::varint::{put_varint, take_sized, take_varint};

/// The bytes of the string in one page.
pub(super) const PAGE_BYTES: usize = 4096;
/// The lowest bits of a page's number are its index in the string.
const INDEX_BITS: u32 = 17;
/// No page of a collection has this bit in its number.
const STRING_PAGE: u64 = 1 << 63;
/// Begins a header that has a byte of flags next. In any other header, this would be a string without bytes.
const WITH_FLAGS: [u8; 2] = [0, 0];
const IS_ONE_PIECE: u8 = 1;
const IS_RENAMED: u8 = 2;
/// Stands for the previous length of a string in one piece, whose header must not grow with a new TTL in a full bucket.
const IS_CONTINUED: u8 = 4;

/// The value of a header with the kind `PagedString`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PagedString<'h> {
    /// The name of the object with its pages. A header in a keyspace lacks it.
    pub object: Option<&'h [u8]>,
    /// Whether the page [`Self::PIECE`] contains all its bytes.
    pub is_one_piece: bool,
    /// Whether its last change has brought it from another key.
    pub is_renamed: bool,
    /// The revision of the shard at which the string got its pages.
    pub(super) generation: u64,
    /// The length of the string.
    pub length: usize,
    /// Its length before the last change; 0 if that change has created it.
    pub previous_length: usize,
    /// The XOR of the checksums of its pages. Without it, a lost page would read as zeros.
    pub checksum: u64,
    pub(super) edits: &'h [u8],
}

impl<'h> PagedString<'h> {
    /// The length of a page.
    pub const PAGE_BYTES: usize = PAGE_BYTES;
    /// The number of the page of a string in one piece.
    pub const PIECE: u64 = u64::MAX;
    /// A string is *long* from this length on. Below it, two more records would cost more than the copies that they spare.
    pub const LONG_BYTES_MIN: usize = 32 * 1024;

    /// Reads the value of a header, with or without its home.
    pub fn decode(value: &'h [u8]) -> Result<Self, Error> {
        let (object, mut value) = Home::split_object(Kind::PagedString, value);
        let mut flags = 0;
        if let Some((&WITH_FLAGS, [found, rest @ ..])) = value.split_first_chunk() {
            flags = *found;
            value = rest;
        }
        let mut number = |max: u64| take_varint(&mut value).filter(|found| *found <= max).ok_or_else(damaged);
        let is_renamed = flags & IS_RENAMED != 0;
        if flags & IS_ONE_PIECE != 0 {
            let length = number(limits::VALUE_BYTES_MAX as u64)? as usize;
            let previous_length = if flags & IS_CONTINUED == 0 { 0 } else { length };
            return Ok(Self { object, is_renamed, previous_length, ..Self::one_piece(length) });
        }
        let generation = number(u64::MAX)?;
        let length = number(limits::VALUE_BYTES_MAX as u64)?;
        let previous_length = number(length)? as usize;
        let checksum = number(u64::MAX)?;
        Ok(Self {
            object,
            is_one_piece: false,
            is_renamed,
            generation,
            length: length as usize,
            previous_length,
            checksum,
            edits: value,
        })
    }

    /// The string in the record of a header, if it has pages.
    #[must_use]
    pub fn in_record(record: &'h [u8]) -> Option<Self> {
        let header = ShardRecord::decode(record).filter(|header| header.kind == Kind::PagedString)?;
        Self::decode(header.value).ok()
    }

    /// A new string in one piece. It needs no checksum, because its page never changes and must be present.
    #[must_use]
    pub fn one_piece(length: usize) -> Self {
        Self { is_one_piece: true, length, ..Self::default() }
    }

    /// The value of a header that tells only a length. Its checksum fits no absent pages, so the string cannot be assembled.
    #[must_use]
    pub fn stand_in(length: usize) -> Bytes {
        PagedString { length, checksum: u64::MAX, ..PagedString::default() }.encode()
    }

    /// The value of its header, without the home.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut value = Vec::with_capacity(32 + self.edits.len());
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = flag(self.is_one_piece, IS_ONE_PIECE)
            | flag(self.is_renamed, IS_RENAMED)
            | flag(self.is_one_piece && self.is_continued(), IS_CONTINUED);
        if flags != 0 {
            value.extend_from_slice(&WITH_FLAGS);
            value.push(flags);
        }
        if self.is_one_piece {
            put_varint(&mut value, self.length as u64);
            return value.into();
        }
        put_varint(&mut value, self.generation);
        put_varint(&mut value, self.length as u64);
        put_varint(&mut value, self.previous_length as u64);
        put_varint(&mut value, self.checksum);
        value.extend_from_slice(self.edits);
        value.into()
    }

    /// The name under which its pages are stored, given that of its header. It also identifies the string in the log.
    #[must_use]
    pub fn owner(&self, header: &'h [u8]) -> &'h [u8] {
        self.object.unwrap_or(header)
    }

    /// Whether its last change builds on an earlier value.
    #[must_use]
    pub fn is_continued(&self) -> bool {
        self.previous_length > 0
    }

    /// Whether the page with this number belongs to a string.
    #[must_use]
    pub fn is_page(number: u64) -> bool {
        number & STRING_PAGE != 0
    }

    /// The number of the page that contains a byte.
    #[must_use]
    pub fn page_at(&self, offset: usize) -> u64 {
        STRING_PAGE | self.generation << INDEX_BITS | (offset / PAGE_BYTES) as u64
    }

    /// The share of a page in the checksum. An absent page has none, nor has a page of another generation.
    #[must_use]
    pub fn page_checksum(&self, number: u64, page: &[u8]) -> u64 {
        if page.is_empty() || number >> INDEX_BITS != self.page_at(0) >> INDEX_BITS {
            return 0;
        }
        xxh3_64_with_seed(&number.to_le_bytes(), xxh3_64(page))
    }

    /// The whole string. `page` returns the page with a number. Fails if the pages do not match the header.
    pub fn assemble(
        &self,
        page: &mut dyn FnMut(u64) -> Result<Option<Bytes>, Error>,
    ) -> Result<Bytes, Error> {
        if self.is_one_piece {
            return page(Self::PIECE)?.filter(|piece| piece.len() == self.length).ok_or_else(damaged);
        }
        let mut string = Vec::with_capacity(self.length);
        let mut checksum = 0;
        while string.len() < self.length {
            let end = self.length.min(string.len() + PAGE_BYTES);
            let number = self.page_at(string.len());
            let bytes = page(number)?.unwrap_or_default();
            checksum ^= self.page_checksum(number, &bytes);
            string.extend_from_slice(&bytes);
            string.resize(end, 0);
        }
        if checksum == self.checksum { Ok(string.into()) } else { Err(damaged()) }
    }

    /// Applies the last change to a string, or undoes it. Ignores the edits beyond the end of `string`.
    pub fn toggle_edits(&self, string: &mut [u8]) {
        let mut edits = self.edits;
        while let Some((offset, toggled)) = take_varint(&mut edits).zip(take_sized(&mut edits)) {
            xor_into(string.get_mut(offset as usize..).unwrap_or_default(), toggled);
        }
    }
}

/// Combines two strings by XOR, as far as both reach.
pub fn xor_into(string: &mut [u8], other: &[u8]) {
    for (byte, other) in string.iter_mut().zip(other) {
        *byte ^= other;
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::Position;

    use super::*;

    #[test]
    fn header_keeps_its_stored_forms() {
        let plain =
            PagedString { generation: 2, length: 300, checksum: 9, edits: b"e", ..Default::default() };
        assert_eq!(plain.encode(), &b"\x02\xac\x02\0\x09e"[..]);
        assert_eq!(PagedString::decode(&plain.encode()), Ok(plain));

        let renamed = PagedString { is_renamed: true, previous_length: 300, ..PagedString::one_piece(300) };
        assert_eq!(renamed.encode(), &b"\0\0\x07\xac\x02"[..]);
        let home = Home::new(Position(0), 1, 0);
        let stored = home.join(&renamed.encode());
        assert_eq!(PagedString::decode(&stored), Ok(PagedString { object: Some(&home.object), ..renamed }));
    }
}
