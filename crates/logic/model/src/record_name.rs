//! Names of records. A key has one record, its header, and any number of cells with subkeys.
//!
//! The name of the header is the key. The name of a cell is the key, a separator and the subkey. The separator begins with
//! bytes that no text contains; a key that contains them is escaped.
//!
//! If a [rule](crate::Together) decides the slot of a key, its name begins with that slot.
//!
//! In a strong bucket, the pages of a collection are the cells of an *object*. No key has the name of an object.

use std::borrow::Cow;

use crate::Slot;

/// The beginning of a separator, and of an escape. None of its endings is a beginning of it, so bytes before it cannot
/// become a part of it.
const MARK: [u8; 3] = [0xff, 0, 1];
/// Follows the mark in a separator.
const CELL: u8 = 1;
const SEPARATOR: [u8; 4] = [MARK[0], MARK[1], MARK[2], CELL];
/// Follows the mark where a key contains it.
const ESCAPE: u8 = 0;
/// Begins the name of an object.
pub const OBJECT: [u8; 4] = [MARK[0], MARK[1], MARK[2], 3];
/// Begins the name of a key whose slot a rule decides. The slot follows in two bytes of seven bits, which cannot begin a mark.
const IN_SLOT: [u8; 4] = [MARK[0], MARK[1], MARK[2], 4];

/// The name of the header of a key that no rule matches.
#[must_use]
#[inline]
pub fn of_key(key: &[u8]) -> Cow<'_, [u8]> {
    let Some(mut at) = mark_in(key) else { return Cow::Borrowed(key) };
    let (mut name, mut rest) = (Vec::with_capacity(key.len() + 1), key);
    loop {
        let (escaped, behind) = rest.split_at(at + MARK.len());
        name.extend_from_slice(escaped);
        name.push(ESCAPE);
        rest = behind;
        match mark_in(rest) {
            Some(next) => at = next,
            None => break,
        }
    }
    name.extend_from_slice(rest);
    Cow::Owned(name)
}

/// A name with the slot that a rule has chosen.
pub(crate) fn in_slot(Slot(slot): Slot, name: &[u8]) -> Vec<u8> {
    [&IN_SLOT, &[(slot >> 7) as u8, slot as u8 & 0x7f][..], name].concat()
}

/// The slot that a rule has chosen for a record, and its name without that slot.
#[must_use]
#[inline]
pub fn split_slot(name: &[u8]) -> (Option<Slot>, &[u8]) {
    match name.strip_prefix(&IN_SLOT) {
        Some([high @ ..0x80, low @ ..0x80, rest @ ..]) => {
            (Some(Slot(u16::from(*high) << 7 | u16::from(*low))), rest)
        }
        _ => (None, name),
    }
}

/// The name of a cell. `header` is the name of the header of its key.
#[must_use]
pub fn of_cell(header: &[u8], subkey: &[u8]) -> Vec<u8> {
    let mut name = Vec::with_capacity(header.len() + SEPARATOR.len() + subkey.len());
    append_cell(&mut name, header, subkey);
    name
}

/// As [`of_cell`], into a buffer.
#[inline]
pub fn append_cell(out: &mut Vec<u8>, header: &[u8], subkey: &[u8]) {
    out.extend_from_slice(header);
    out.extend_from_slice(&SEPARATOR);
    out.extend_from_slice(subkey);
}

/// The subkey in a name, if it is that of a cell under this header.
#[must_use]
#[inline]
pub fn subkey_under<'n>(header: &[u8], name: &'n [u8]) -> Option<&'n [u8]> {
    let (start, rest) = name.split_at_checked(header.len())?;
    let (separator, subkey) = rest.split_first_chunk()?;
    (*separator == SEPARATOR && start == header).then_some(subkey)
}

/// Splits the name of a cell into the name of its header and its subkey. A header has no subkey.
#[must_use]
pub fn split(name: &[u8]) -> (&[u8], Option<&[u8]>) {
    // The prefix of an object is a mark too, and a search for it would be in vain.
    let mut from = if is_of_object(name) { OBJECT.len() } else { 0 };
    while let Some(at) = name.get(from..).and_then(find_mark).map(|at| from + at) {
        from = at + MARK.len();
        if name.get(from) == Some(&CELL) {
            return (name.get(..at).unwrap_or_default(), name.get(from + 1..));
        }
    }
    (name, None)
}

/// The key of a record with this name.
#[must_use]
#[inline]
pub fn key_of(name: &[u8]) -> Cow<'_, [u8]> {
    let (header, _) = split(split_slot(name).1);
    if mark_in(header).is_none() {
        return Cow::Borrowed(header);
    }
    let (mut key, mut rest) = (Vec::with_capacity(header.len()), header);
    while let Some(at) = mark_in(rest) {
        let (literal, behind) = rest.split_at(at + MARK.len());
        key.extend_from_slice(literal);
        rest = behind.strip_prefix(&[ESCAPE]).unwrap_or(behind);
    }
    key.extend_from_slice(rest);
    Cow::Owned(key)
}

/// Whether a record is a cell with a subkey.
#[must_use]
#[inline]
pub fn is_cell(name: &[u8]) -> bool {
    !name.is_ascii() && split(name).1.is_some()
}

/// Whether a record is the header of an object, or one of its cells.
#[must_use]
#[inline]
pub fn is_of_object(name: &[u8]) -> bool {
    name.first_chunk() == Some(&OBJECT)
}

/// Whether a record is the header of a key.
#[must_use]
#[inline]
pub fn is_key(name: &[u8]) -> bool {
    !is_of_object(name) && !is_cell(name)
}

/// Whether a name is a key without any escape, and so the name of a header. All text is.
#[must_use]
#[inline]
pub fn is_plain(name: &[u8]) -> bool {
    // The first test compares a word at a time, and most keys pass it.
    name.is_ascii() || first_0xff(name).is_none()
}

#[inline]
fn mark_in(bytes: &[u8]) -> Option<usize> {
    if bytes.is_ascii() { None } else { find_mark(bytes) }
}

fn find_mark(bytes: &[u8]) -> Option<usize> {
    let mut at = first_0xff(bytes)?;
    while *bytes.get(at..)?.first_chunk()? != MARK {
        at += 1 + first_0xff(bytes.get(at + 1..)?)?;
    }
    Some(at)
}

/// Compares eight bytes at once. Names are too short to repay the setup of `memchr`.
#[inline]
fn first_0xff(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let mut rest = bytes;
    while let Some((word, behind)) = rest.split_first_chunk() {
        let word = u64::from_le_bytes(*word);
        let found = (!word).wrapping_sub(ONES) & word & ONES << 7;
        if found != 0 {
            return Some(bytes.len() - rest.len() + found.trailing_zeros() as usize / 8);
        }
        rest = behind;
    }
    rest.iter().position(|byte| *byte == 0xff).map(|at| bytes.len() - rest.len() + at)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Short strings of the bytes that matter.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(0xff), Just(0), Just(1), Just(b'k')], 0..9)
    }

    proptest! {
        #[test]
        fn names_are_unique_and_give_the_key_back(key in bytes(), subkey in bytes(), other in bytes()) {
            let header = of_key(&key);
            prop_assert_eq!((&*key_of(&header), is_cell(&header)), (&key[..], false));
            prop_assert!(is_key(&of_key(&[&OBJECT[..], &key].concat())));
            let cell = of_cell(&header, &subkey);
            prop_assert_eq!(split(&cell), (&*header, Some(&subkey[..])));
            prop_assert_eq!(&*key_of(&cell), &key[..]);
            prop_assert_eq!(of_key(&other) == header, other == key);
            prop_assert_ne!(&*of_key(&other), &cell[..]);
        }

        #[test]
        fn first_mark_is_found_at_any_offset(noise: Vec<u8>, middle in bytes(), end in bytes()) {
            let name = [noise, middle, end].concat();
            prop_assert_eq!(mark_in(&name), name.windows(MARK.len()).position(|window| window == MARK));
            prop_assert_eq!(is_plain(&name), !name.contains(&0xff));
        }

        #[test]
        fn any_name_has_a_key(name in bytes()) {
            let _ = (split(&name), key_of(&name));
        }
    }

    #[test]
    fn text_is_its_own_name() {
        assert!(matches!(of_key("user:1 ü".as_bytes()), Cow::Borrowed(_)));
        assert!(matches!(key_of("user:1 ü".as_bytes()), Cow::Borrowed(_)));
    }
}
