//! Reads and changes parts of a string, whether it lies in its header or in [pages](super::paged_string).
//!
//! A string moves into pages with its first small change. A change of a large share writes it whole again, which costs about as much
//! as that change itself. A keyspace keeps such a value in the header, and the shard moves it into one piece if it is long.
//!
//! Invariant: the edits in a header lead from the preceding value of its [owner](PagedString::owner) to its own value. So an object
//! begins with one piece or with nothing, and never with a value that lies in a header.

use bytes::Bytes;
use slipring_model::Error;

use super::paged_string::{PAGE_BYTES, PagedString, xor_into};
use super::{Entry, Header, Keyspace};
use crate::Kind;
use crate::varint::{put_sized, put_varint};

/// The longest string that stays in its header.
const INLINE_BYTES_MAX: usize = 256;
/// The name of each page repeats the key. With a longer key, the longest string would not fit into one entry.
const PAGED_KEY_BYTES_MAX: usize = 512;
/// A change is small if the string is this many times longer.
const SMALL_CHANGE_FACTOR: usize = 16;
/// The smallest node can assemble a string of this length.
const UNCHECKED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The most bytes of an edit besides the changed ones.
const EDIT_BYTES: usize = 8;

/// What a keyspace knows about a string with pages.
#[derive(Default)]
pub(super) struct StringState {
    /// The length before `edits`, if the current command has changed bytes.
    previous_length: Option<usize>,
    edits: Vec<u8>,
    /// Whether the current command has brought it from another key.
    is_renamed: bool,
    /// The assembled string, until its next change.
    whole: Option<Bytes>,
    /// The index of the key's latest change in the outcome. That change gets the pages when the transaction ends.
    pub(super) last_change: Option<usize>,
}

/// How a command changes parts of a string.
enum Method {
    /// It writes the whole string.
    Rewrite,
    /// It edits pages.
    Edit,
    /// The string becomes long, so it begins again in an object. Its old value is the first edit.
    MoveToObject,
}

impl Keyspace<'_> {
    /// As [`Keyspace::get`], but a string with pages is returned whole, with the kind `String`.
    pub fn get_whole(&self, key: &Bytes) -> Result<Option<Header>, Error> {
        let header = match self.get(key)? {
            Some(header) if header.kind == Kind::PagedString => header,
            other => return Ok(other),
        };
        if let Some(value) = self.with_string(key, |state| state.whole.clone())? {
            return Ok(Some(Header { kind: Kind::String, value, ..header }));
        }
        let string = PagedString::decode(&header.value)?;
        // The read of a piece reserves its own memory, and the string is that very copy.
        let held_before = if string.is_one_piece { 0 } else { string.length };
        self.hold(held_before)?;
        let value = string.assemble(&mut |number| self.find_page(key, number))?;
        self.hold(string.length - held_before)?;
        self.with_string(key, |state| state.whole = Some(value.clone()))?;
        Ok(Some(Header { kind: Kind::String, value, ..header }))
    }

    /// Copies the bytes of a string from an offset into `part`, which must contain zeros.
    pub fn read_string(&self, key: &Bytes, mut offset: usize, mut part: &mut [u8]) -> Result<(), Error> {
        let Some(header) = self.get(key)? else { return Ok(()) };
        if header.kind != Kind::PagedString {
            xor_into(part, header.value.get(offset..).unwrap_or_default());
            return Ok(());
        }
        let string = PagedString::decode(&header.value)?;
        while offset < string.length && !part.is_empty() {
            let (piece, rest) = part.split_at_mut(part.len().min(PAGE_BYTES - offset % PAGE_BYTES));
            let page = self.string_page(key, &string, offset)?;
            xor_into(piece, page.get(offset % PAGE_BYTES..).unwrap_or_default());
            offset += piece.len();
            part = rest;
        }
        Ok(())
    }

    /// The page of a string that contains an offset. It may lack zeros at its end.
    pub fn string_page(&self, key: &Bytes, string: &PagedString<'_>, offset: usize) -> Result<Bytes, Error> {
        if !string.is_one_piece {
            return Ok(self.find_page(key, string.page_at(offset))?.unwrap_or_default());
        }
        let whole = self.get_whole(key)?.unwrap_or_default().value;
        let start = whole.len().min(offset - offset % PAGE_BYTES);
        Ok(whole.slice(start..whole.len().min(start + PAGE_BYTES)))
    }

    /// Extends a string or an absent key with zeros to `length`, and writes parts at their offsets within it.
    pub fn write_string(
        &self,
        key: &Bytes,
        length: usize,
        parts: &[(usize, Bytes)],
        expires_at: Option<u64>,
    ) -> Result<(), Error> {
        // A few bytes can create a string that this node has no memory to read or to delete.
        if length > UNCHECKED_BYTES_MAX {
            self.cover_with(&self.state.borrow(), 2 * length)?;
        }
        let edit_bytes = parts.iter().map(|(_, part)| EDIT_BYTES + part.len()).sum();
        let (kind, value) = match self.choose_method(key, length, edit_bytes)? {
            Method::Rewrite => (Kind::String, self.write_inline(key, length, parts)?),
            Method::Edit => (Kind::PagedString, self.write_in_pages(key, length, parts)?),
            Method::MoveToObject => {
                let old = self.get_whole(key)?.map(|header| (0, header.value));
                self.remove(key)?;
                self.provide_home(key);
                let parts: Vec<_> = old.into_iter().chain(parts.iter().cloned()).collect();
                (Kind::PagedString, self.write_in_pages(key, length, &parts)?)
            }
        };
        self.put(key, Header { kind, value, expires_at, written_at_ms: 0 })
    }

    fn choose_method(&self, key: &Bytes, length: usize, edit_bytes: usize) -> Result<Method, Error> {
        if self.merges || length <= INLINE_BYTES_MAX || key.len() > PAGED_KEY_BYTES_MAX {
            return Ok(Method::Rewrite);
        }
        let earlier_bytes = self.with_string(key, |state| state.edits.len())?;
        if (earlier_bytes + edit_bytes) * SMALL_CHANGE_FACTOR > length {
            return Ok(Method::Rewrite);
        }
        let header = self.get(key)?;
        let paged = header.as_ref().filter(|header| header.kind == Kind::PagedString);
        let paged = paged.map(|header| PagedString::decode(&header.value)).transpose()?;
        if paged.is_none() && !self.source.may_page_string(&self.name_of(key))? {
            return Ok(Method::Rewrite);
        }
        let inline_length = header.as_ref().map_or(0, |header| header.value.len());
        let was_long = paged.map_or(inline_length, |string| string.length) >= PagedString::LONG_BYTES_MIN;
        let needs_object = length >= PagedString::LONG_BYTES_MIN && self.source.packs_collections();
        Ok(if needs_object && !was_long {
            Method::MoveToObject
        } else if paged.is_some() {
            Method::Edit
        } else if needs_object {
            // It becomes one piece, which the next transaction edits.
            Method::Rewrite
        } else if header.is_some() && self.with_entry(key, |entry| entry.is_changed)? {
            // The log will not contain this value, so no edit can start from it.
            Method::Rewrite
        } else {
            Method::Edit
        })
    }

    /// Returns the new value of the header.
    fn write_inline(&self, key: &Bytes, length: usize, parts: &[(usize, Bytes)]) -> Result<Bytes, Error> {
        let old = if self.get(key)?.is_some_and(|header| header.kind == Kind::PagedString) {
            let whole = self.get_whole(key)?;
            self.remove(key)?;
            whole.map(|header| header.value)
        } else {
            // Without a second owner, a script changes the bytes in place.
            self.change(key, |entry| entry.header.as_mut().map(|header| std::mem::take(&mut header.value)))?
        };
        let mut string = Vec::from(old.unwrap_or_default());
        string.reserve_exact(length.saturating_sub(string.len()));
        string.resize(length, 0);
        for (offset, part) in parts {
            overwrite(&mut string, *offset, part);
        }
        Ok(string.into())
    }

    /// Returns the new value of the header. [`Entry::seal_string`] adds the edits.
    fn write_in_pages(&self, key: &Bytes, length: usize, parts: &[(usize, Bytes)]) -> Result<Bytes, Error> {
        let header = self.get(key)?.unwrap_or_default();
        let mut string = match header.kind {
            Kind::PagedString => PagedString::decode(&header.value)?,
            _ => self.move_into_pages(key, &header.value)?,
        };
        if string.is_one_piece {
            string = self.move_into_pages(key, &self.get_whole(key)?.unwrap_or_default().value)?;
            self.put_page(key, PagedString::PIECE, None)?;
        }
        let mut edits = Vec::new();
        for (offset, part) in parts {
            put_varint(&mut edits, *offset as u64);
            put_sized(&mut edits, part);
            let start = edits.len() - part.len();
            self.write_part(key, &mut string, *offset, edits.split_at_mut(start).1)?;
        }
        self.count_change(0, edits.len())?;
        let outdated = self.with_string(key, |state| {
            state.previous_length.get_or_insert(string.length);
            state.edits.append(&mut edits);
            state.whole.take()
        })?;
        self.state.borrow_mut().held_bytes -= outdated.map_or(0, |whole| whole.len());
        Ok(PagedString { length, edits: &[], ..string }.encode())
    }

    /// Writes `part` into its pages, and leaves its XOR with the old bytes there.
    fn write_part(
        &self,
        key: &Bytes,
        string: &mut PagedString<'_>,
        mut offset: usize,
        mut part: &mut [u8],
    ) -> Result<(), Error> {
        while !part.is_empty() {
            let within = offset % PAGE_BYTES;
            let (piece, rest) = part.split_at_mut(part.len().min(PAGE_BYTES - within));
            let number = string.page_at(offset);
            let old = self.find_page(key, number)?.unwrap_or_default();
            string.checksum ^= string.page_checksum(number, &old);
            let replaced = old.get(within..old.len().min(within + piece.len())).unwrap_or_default().to_vec();
            drop(old);
            let sum = |page: &[u8]| string.page_checksum(number, page);
            string.checksum ^= self.edit_page(key, number, within..within + piece.len(), piece, sum)?;
            self.save_pages(key)?;
            xor_into(piece, &replaced);
            offset += piece.len();
            part = rest;
        }
        Ok(())
    }

    fn move_into_pages(&self, key: &Bytes, value: &Bytes) -> Result<PagedString<'static>, Error> {
        // Two strings of one key can share a revision only within this keyspace, which then stores no page of the first.
        let generation = self.revision();
        let mut string = PagedString { generation, length: value.len(), ..PagedString::default() };
        for (index, page) in value.chunks(PAGE_BYTES).enumerate() {
            if page.iter().any(|byte| *byte != 0) {
                let number = string.page_at(index * PAGE_BYTES);
                string.checksum ^= string.page_checksum(number, page);
                self.put_page(key, number, Some(value.slice_ref(page)))?;
            }
        }
        Ok(string)
    }

    fn with_string<R>(&self, key: &Bytes, visit: impl FnOnce(&mut StringState) -> R) -> Result<R, Error> {
        self.with_entry(key, |entry| visit(entry.string.get_or_insert_default()))
    }
}

impl StringState {
    /// The bytes that count among those that the keyspace holds.
    pub(super) fn held_bytes(&self) -> usize {
        self.whole.as_ref().map_or(0, Bytes::len)
    }
}

impl Entry {
    pub(super) fn is_paged_string(&self) -> bool {
        self.header.as_ref().is_some_and(|header| header.kind == Kind::PagedString)
    }

    /// Moves the edits of a string with pages into its header. A change of the TTL alone has none, and must drop the stored ones.
    pub(super) fn seal_string(&mut self) {
        let Some(header) = &mut self.header else { return };
        let Ok(string) = PagedString::decode(&header.value) else { return };
        let state = self.string.get_or_insert_default();
        let previous_length = state.previous_length.take().unwrap_or(string.length);
        let is_renamed = std::mem::take(&mut state.is_renamed);
        header.value = PagedString { previous_length, is_renamed, edits: &state.edits, ..string }.encode();
        state.edits.clear();
    }

    /// Takes the state of a string whose pages go to another key.
    pub(super) fn take_renamed_string(&mut self) -> Option<Box<StringState>> {
        let mut state = self.is_paged_string().then(|| self.string.take().unwrap_or_default())?;
        state.is_renamed = true;
        Some(state)
    }
}

fn overwrite(string: &mut [u8], offset: usize, part: &[u8]) {
    string.get_mut(offset..offset + part.len()).expect("the part is within the string").copy_from_slice(part);
}
