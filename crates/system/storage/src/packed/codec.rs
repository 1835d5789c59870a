//! The bytes of a pack: the prefix that all subkeys share, after its length; the header, if there is one; the members in order.
//!
//! The cells of a key differ little besides their values. So the cell of the first member is the *base*, and later cells omit
//! the bytes that the base has at the same offset.
//!
//! | field of a record | content |
//! |---|---|
//! | tag | 0 for the header, or the length of the suffix plus one |
//! | suffix | the subkey without the prefix |
//! | length | of the whole cell |
//! | mask | a bit for each byte that is compared with the base, lowest first; 1 if they differ |
//! | bytes | those that differ, and then the rest of the cell |
//!
//! Numbers are LEB128, of one or two bytes.

use std::ops::Range;

use smallvec::SmallVec;

/// The limits of a pack. Each write copies the whole pack, and each read searches it.
pub(super) const MEMBERS_MAX: usize = 32;
pub(super) const BYTES_MAX: usize = 2048;
/// Only the first bytes of a cell are compared with the base.
const COMPARED_BYTES_MAX: usize = 64;

/// The subkey and the cell of a record. The header has no subkey.
pub(super) type Record<'p> = (Option<&'p [u8]>, &'p [u8]);

/// The records of a key, in the order of their subkeys.
pub(super) type Pack<'p> = [Record<'p>];

/// The records of decoded packs, in one buffer.
#[derive(Default)]
pub(super) struct Decoded {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

/// The place of a record in that buffer. Its cell follows its subkey.
struct Span {
    start: usize,
    cell: Range<usize>,
    is_member: bool,
}

impl Decoded {
    /// Appends the records of a pack, or none of them.
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let before = self.len();
        let mut reader = Reader { bytes, base: None };
        let prefix = reader.prefix().ok_or(Malformed)?;
        self.bytes.reserve(BYTES_MAX / 2);
        self.spans.reserve(MEMBERS_MAX);
        while !reader.bytes.is_empty() {
            let Some(entry) = reader.entry() else {
                self.truncate(before);
                return Err(Malformed);
            };
            let start = self.bytes.len();
            if let Some(suffix) = entry.suffix {
                self.bytes.extend_from_slice(prefix);
                self.bytes.extend_from_slice(suffix);
            }
            let cell_start = self.bytes.len();
            self.bytes.extend_from_slice(entry.base);
            self.bytes.extend_from_slice(entry.rest);
            entry.patch(self.bytes.split_at_mut(cell_start).1);
            self.spans.push(Span {
                start,
                cell: cell_start..self.bytes.len(),
                is_member: entry.suffix.is_some(),
            });
        }
        Ok(())
    }

    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    pub(super) fn truncate(&mut self, records: usize) {
        self.spans.truncate(records);
        self.bytes.truncate(self.spans.last().map_or(0, |span| span.cell.end));
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.some(0..self.len())
    }

    pub(super) fn some(&self, numbers: Range<usize>) -> impl ExactSizeIterator<Item = Record<'_>> {
        self.spans.get(numbers).unwrap_or_default().iter().map(|span| (self.subkey(span), self.cell(span)))
    }

    /// Finds a cell among the records of one pack.
    pub(super) fn find(&self, numbers: Range<usize>, subkey: Option<&[u8]>) -> Option<&[u8]> {
        self.spans.get(numbers)?.iter().find(|span| self.subkey(span) == subkey).map(|span| self.cell(span))
    }

    #[inline]
    fn subkey(&self, span: &Span) -> Option<&[u8]> {
        self.bytes.get(span.start..span.cell.start).filter(|_| span.is_member)
    }

    #[inline]
    fn cell(&self, span: &Span) -> &[u8] {
        self.bytes.get(span.cell.clone()).unwrap_or_default()
    }
}

/// The bytes are no pack.
#[derive(Debug)]
pub(super) struct Malformed;

pub(super) fn members(pack: &Pack<'_>) -> usize {
    pack.len() - usize::from(matches!(pack, [(None, _), ..]))
}

pub(super) fn fits(pack: &Pack<'_>) -> bool {
    let lengths = pack.iter().map(|(subkey, cell)| subkey.unwrap_or_default().len() + cell.len());
    members(pack) <= MEMBERS_MAX && lengths.sum::<usize>() <= BYTES_MAX
}

/// Encodes a pack that [`fits`].
pub(super) fn encode(pack: &Pack<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(BYTES_MAX / 8);
    let mut base: Option<&[u8]> = None;
    let prefix = shared_prefix(pack);
    put_number(&mut out, prefix.len());
    out.extend_from_slice(prefix);
    for (subkey, cell) in pack {
        let suffix = subkey.map(|subkey| subkey.split_at(prefix.len()).1);
        put_number(&mut out, suffix.map_or(0, |suffix| suffix.len() + 1));
        out.extend_from_slice(suffix.unwrap_or_default());
        put_number(&mut out, cell.len());
        put_cell(&mut out, cell, compared(base, cell.len()));
        if base.is_none() && subkey.is_some() {
            base = Some(cell);
        }
    }
    out
}

pub(super) fn decode(bytes: &[u8]) -> Result<Decoded, Malformed> {
    let mut decoded = Decoded::default();
    decoded.append(bytes).map(|()| decoded)
}

/// Decodes one cell of a pack.
pub(super) fn find(bytes: &[u8], subkey: Option<&[u8]>) -> Result<Option<SmallVec<u8, 128>>, Malformed> {
    let mut reader = Reader { bytes, base: None };
    let prefix = reader.prefix().ok_or(Malformed)?;
    let suffix = subkey.and_then(|subkey| subkey.strip_prefix(prefix));
    if subkey.is_some() && suffix.is_none() {
        return Ok(None);
    }
    while !reader.bytes.is_empty() {
        let entry = reader.entry().ok_or(Malformed)?;
        if entry.suffix == suffix {
            let mut cell = SmallVec::from(entry.base);
            cell.extend_from_slice_copy(entry.rest);
            entry.patch(&mut cell);
            return Ok(Some(cell));
        }
    }
    Ok(None)
}

/// The subkeys are sorted, so all share what the first and the last one share.
fn shared_prefix<'p>(pack: &'p Pack<'_>) -> &'p [u8] {
    let mut subkeys = pack.iter().filter_map(|(subkey, _)| *subkey);
    let first = subkeys.next().unwrap_or_default();
    let last = subkeys.next_back().unwrap_or_default();
    first.split_at(first.iter().zip(last).take_while(|(one, other)| one == other).count()).0
}

/// The part of the base with which a cell of this length is compared.
fn compared(base: Option<&[u8]>, length: usize) -> &[u8] {
    let base = base.unwrap_or_default();
    base.get(..length.min(COMPARED_BYTES_MAX)).unwrap_or(base)
}

fn put_cell(out: &mut Vec<u8>, cell: &[u8], base: &[u8]) {
    let (head, rest) = cell.split_at(base.len());
    let mask = differences(head, base);
    out.extend_from_slice(mask.to_le_bytes().split_at(base.len().div_ceil(8)).0);
    for offset in offsets(mask) {
        out.push(head.get(offset).copied().unwrap_or_default());
    }
    out.extend_from_slice(rest);
}

/// A bit for each byte in which two slices of the same length differ. Compares eight bytes at once.
fn differences(one: &[u8], other: &[u8]) -> u64 {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    /// Multiplying by this gathers the lowest bit of each byte in the highest byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let (words, rest) = one.as_chunks();
    let (other_words, other_rest) = other.as_chunks();
    let mut mask =
        rest.iter().zip(other_rest).rfold(0, |mask, (one, other)| mask << 1 | u64::from(one != other));
    for (one, other) in words.iter().zip(other_words).rev() {
        let bits = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        let nonzero_bytes = (((bits & LOW_BITS) + LOW_BITS) | bits) & !LOW_BITS;
        mask = mask << 8 | (nonzero_bytes >> 7).wrapping_mul(GATHER) >> 56;
    }
    mask
}

#[inline]
fn put_number(out: &mut Vec<u8>, number: usize) {
    assert!(number < 1 << 14, "a pack is small");
    match number {
        ..0x80 => out.push(number as u8),
        _ => out.extend_from_slice(&[number as u8 | 0x80, (number >> 7) as u8]),
    }
}

/// The offsets of the bits that are set.
fn offsets(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let offset = mask.trailing_zeros() as usize;
        mask &= mask.checked_sub(1)?;
        Some(offset)
    })
}

/// An encoded record.
struct Entry<'p> {
    suffix: Option<&'p [u8]>,
    base: &'p [u8],
    mask: u64,
    differing: &'p [u8],
    rest: &'p [u8],
}

impl Entry<'_> {
    /// Writes the differing bytes into a cell that begins with the base.
    fn patch(&self, cell: &mut [u8]) {
        for (offset, byte) in offsets(self.mask).zip(self.differing) {
            if let Some(place) = cell.get_mut(offset) {
                *place = *byte;
            }
        }
    }
}

struct Reader<'p> {
    bytes: &'p [u8],
    base: Option<&'p [u8]>,
}

impl<'p> Reader<'p> {
    fn prefix(&mut self) -> Option<&'p [u8]> {
        let length = self.number()?;
        self.take(length)
    }

    /// The next record, or `None` if it is cut short.
    #[inline]
    fn entry(&mut self) -> Option<Entry<'p>> {
        let suffix = match self.number()? {
            0 => None,
            tag => Some(self.take(tag - 1)?),
        };
        let length = self.number()?;
        let base = compared(self.base, length);
        let mask = self.take(base.len().div_ceil(8))?;
        let mask = mask.iter().rfold(0_u64, |mask, byte| mask << 8 | u64::from(*byte));
        let differing = self.take(mask.count_ones() as usize)?;
        let rest = self.take(length - base.len())?;
        if self.base.is_none() && suffix.is_some() {
            self.base = Some(rest);
        }
        Some(Entry { suffix, base, mask, differing, rest })
    }

    #[inline]
    fn number(&mut self) -> Option<usize> {
        let low = usize::from(*self.bytes.split_off_first()?);
        if low < 0x80 {
            return Some(low);
        }
        let high = usize::from(*self.bytes.split_off_first()?);
        Some(high << 7 | low & 0x7f)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Option<&'p [u8]> {
        let (taken, rest) = self.bytes.split_at_checked(length)?;
        self.bytes = rest;
        Some(taken)
    }
}
