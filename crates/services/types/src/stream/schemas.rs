//! The *schemas* of a stream: the lists of field names that its entries use. The header stores each once.
//!
//! ```text
//! plain entry:   length, name, length, value, …
//! packed entry:  128 + number of its schema, 0, value, value, …
//! value:         2 × number + 1,  or  2 × length, bytes
//! ```
//!
//! No plain entry begins like a packed one, because no length in LEB128 ends with a further byte 0.
//!
//! Invariant: a schema keeps its number while the stream has entries.

use bytes::Bytes;
use slipring_formats::resp::Digits;
use slipring_model::Error;
use slipring_service::keyspace::damaged;
use slipring_service::varint::{put_sized, put_varint, take_sized, take_varint, varint_bytes};

use crate::encoding::NUMBER_BYTES_MAX;

/// Each command on the stream reads its header, so the schemas are few and short. Entries with further ones stay plain.
const SCHEMAS_MAX: u8 = 16;
const SCHEMAS_BYTES_MAX: usize = 1024;
/// The flag in the first byte of a packed entry.
const PACKED: u8 = 0x80;
/// Twice a number with this many digits fits into 64 bits.
const DIGITS_MAX: usize = 18;

/// Each schema after its length, and in it each name after its length.
pub(super) struct Schemas(Bytes);

/// The fields of a stored entry.
#[derive(Clone, Copy)]
pub(crate) struct EntryFields<'e> {
    /// The schema, if the entry is packed. Otherwise its names are among its values.
    names: Option<&'e [u8]>,
    values: &'e [u8],
}

impl Schemas {
    pub(super) fn new(stored: Bytes) -> Self {
        Self(stored)
    }

    pub(super) fn stored(&self) -> &[u8] {
        &self.0
    }

    /// Encodes an entry with these fields and values in turn. `None` if its schema is new, and there is no room for it.
    pub(super) fn pack(&mut self, words: &[Bytes]) -> Option<Vec<u8>> {
        let (pairs, []) = words.as_chunks() else { return None };
        let number = self.number_of(pairs)?;
        let room: usize = pairs.iter().map(|[_, value]| NUMBER_BYTES_MAX + value.len()).sum();
        let mut packed = Vec::with_capacity(2 + room);
        packed.extend_from_slice(&[PACKED | number, 0]);
        for [_, value] in pairs {
            match number_in(value) {
                Some(number) => put_varint(&mut packed, 2 * number + 1),
                None => {
                    put_varint(&mut packed, 2 * value.len() as u64);
                    packed.extend_from_slice(value);
                }
            }
        }
        Some(packed)
    }

    #[inline]
    pub(super) fn fields_of<'e>(&'e self, stored: &'e [u8]) -> Result<EntryFields<'e>, Error> {
        let [first @ PACKED..=u8::MAX, 0, values @ ..] = stored else {
            return Ok(EntryFields { names: None, values: stored });
        };
        let names = self.each().nth(usize::from(first - PACKED)).ok_or_else(damaged)?;
        Ok(EntryFields { names: Some(names), values })
    }

    fn each(&self) -> impl Iterator<Item = &[u8]> {
        strings_of(&self.0)
    }

    /// Finds or adds the schema of an entry.
    fn number_of(&mut self, pairs: &[[Bytes; 2]]) -> Option<u8> {
        let mut number = 0;
        for mut names in self.each().take(SCHEMAS_MAX.into()) {
            if pairs.iter().all(|[name, _]| take_sized(&mut names) == Some(name)) && names.is_empty() {
                return Some(number);
            }
            number += 1;
        }
        let bytes: usize = pairs.iter().map(|[name, _]| varint_bytes(name.len() as u64) + name.len()).sum();
        if number == SCHEMAS_MAX || self.0.len() + bytes > SCHEMAS_BYTES_MAX {
            return None;
        }
        let mut all = self.0.to_vec();
        put_varint(&mut all, bytes as u64);
        for [name, _] in pairs {
            put_sized(&mut all, name);
        }
        self.0 = all.into();
        Some(number)
    }
}

impl EntryFields<'_> {
    /// The number of names and values.
    pub(crate) fn word_count(self) -> usize {
        self.names.map_or_else(|| strings_of(self.values).count(), |names| 2 * strings_of(names).count())
    }

    /// Visits the names and the values in turn.
    #[inline]
    pub(crate) fn each_word(self, mut visit: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        let Some(names) = self.names else { return strings_of(self.values).try_for_each(visit) };
        let mut values = self.values;
        for name in strings_of(names) {
            visit(name)?;
            let tag = take_varint(&mut values).ok_or_else(damaged)?;
            if tag % 2 == 1 {
                visit(&Digits::unsigned(tag / 2))?;
            } else {
                visit(values.split_off(..(tag / 2) as usize).ok_or_else(damaged)?)?;
            }
        }
        Ok(())
    }
}

/// Reads strings that each follow their length.
fn strings_of(mut stored: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_sized(&mut stored))
}

/// The number of which a value is the usual text, if it has no sign.
#[inline]
fn number_in(value: &[u8]) -> Option<u64> {
    if value.len() > DIGITS_MAX || matches!(value, [] | [b'0', _, ..]) {
        return None;
    }
    let append = |number, digit: &u8| digit.is_ascii_digit().then(|| 10 * number + u64::from(digit - b'0'));
    value.iter().try_fold(0, append)
}
