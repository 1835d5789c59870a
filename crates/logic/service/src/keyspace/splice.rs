//! A splice: the next value of a record, as pieces of one earlier version and the new bytes between them.
//!
//! It contains the revision of that version, and the number of its first bytes that stay. Each further step has new bytes after their
//! length, and then the offset and the length of a piece of the old value. Numbers are LEB128. Bytes beyond the end of the old value
//! are zeros. Revision 0 is the state before the first change of a shard, in which every value is empty.
//!
//! The splice of a page is recorded while the page is edited. A header is rewritten as a whole, so its splice comes from a comparison.
//!
//! Source: the search for moved blocks is that of rsync (Tridgell and Mackerras, 1996).

use std::ops::Range;

use smallvec::SmallVec;

use crate::varint::{put_sized, put_varint, take_sized, take_varint};

/// Most pages get one or two edits in an entry. Their pieces lie in the cached page itself, which spares a CPU cache miss.
const USUAL_PIECES: usize = 3;
/// Each edit moves the rest of its page, so a splice with more of them builds a new page instead.
const IN_PLACE_EDITS_MAX: usize = 6;
/// Longer values have no splices.
pub const VALUE_BYTES_MAX: usize = 16 * 1024;
/// The flag in the kind of a [`SavedWrite`](crate::SavedWrite) whose value is a splice.
pub const SAVED_FLAG: u8 = 0x80;

/// The fewest equal bytes that begin a piece. Fewer would often match the wrong entry of a page.
const BLOCK_BYTES: usize = 16;
/// The number of blocks that the search remembers.
const SLOTS: usize = 256;
/// This many bytes must differ before the search looks for moved blocks. A counter that changes in place is shorter.
const IN_PLACE_BYTES: usize = 3;
/// Equal bytes are skipped in runs of this length, which the compiler compares with vector instructions.
const RUN_BYTES: usize = 32;
/// A step takes about this many bytes besides the new ones, so a shorter piece is sent as new bytes.
const STEP_BYTES: usize = 4;

/// A splice that is being read.
#[derive(Clone, Copy)]
pub struct Splice<'s> {
    /// The revision of the version to which it applies.
    pub base: u64,
    steps: &'s [u8],
}

impl<'s> Splice<'s> {
    /// Reads the revision of the base.
    #[must_use]
    pub fn decode(mut bytes: &'s [u8]) -> Option<Self> {
        Some(Self { base: take_varint(&mut bytes)?, steps: bytes })
    }

    /// Replaces `new` by the next value. Returns `None` if the splice is malformed.
    #[must_use]
    pub fn apply(mut self, old: &[u8], new: &mut Vec<u8>) -> Option<()> {
        let steps = &mut self.steps;
        let mut offset = 0;
        new.clear();
        loop {
            let length = usize::try_from(take_varint(steps)?).ok()?;
            let end = new.len().checked_add(length).filter(|end| *end <= VALUE_BYTES_MAX)?;
            let piece = tail(old, offset);
            new.extend_from_slice(piece.get(..length).unwrap_or(piece));
            new.resize(end, 0);
            if steps.is_empty() {
                return Some(());
            }
            new.extend_from_slice(take_sized(steps)?);
            offset = usize::try_from(take_varint(steps)?).ok()?;
        }
    }

    /// The ranges of a base of this length that it replaces, in their order, with their new bytes. There is at least one.
    ///
    /// Returns `None` if it is malformed, has many steps, reorders the pieces of its base, or adds zeros.
    pub(super) fn edits(
        mut self,
        old_length: usize,
    ) -> Option<SmallVec<(Range<usize>, &'s [u8]), IN_PLACE_EDITS_MAX>> {
        let steps = &mut self.steps;
        let mut edits = SmallVec::new();
        // The end of the last piece in the base.
        let mut done = usize::try_from(take_varint(steps)?).ok()?;
        let mut length = done;
        while !steps.is_empty() && edits.len() + 1 < IN_PLACE_EDITS_MAX {
            let inserted = take_sized(steps)?;
            let offset = usize::try_from(take_varint(steps)?).ok()?;
            let piece_length = usize::try_from(take_varint(steps)?).ok()?;
            let offset = if piece_length == 0 { done } else { offset };
            edits.push(((offset >= done).then_some(done..offset)?, inserted));
            done = offset.checked_add(piece_length)?;
            length = length.checked_add(inserted.len())?.checked_add(piece_length)?;
        }
        if done < old_length || edits.is_empty() {
            edits.push((done..old_length, &[][..]));
        }
        (steps.is_empty() && done <= old_length && length <= VALUE_BYTES_MAX).then_some(edits)
    }
}

/// The pieces of its base that a value still contains, in their order.
#[derive(Clone, Default)]
pub(super) struct Recorder(SmallVec<Piece, USUAL_PIECES>);

#[derive(Clone, Copy)]
struct Piece {
    /// Its offset in the value, and in the base.
    at: u32,
    from: u32,
    length: u32,
}

impl Piece {
    fn end(self) -> u32 {
        self.at + self.length
    }

    /// Its part from an offset of the value on.
    fn rest(self, at: u32) -> Self {
        Self { at, from: self.from + (at - self.at), length: self.end() - at }
    }
}

impl Recorder {
    /// Begins with a value that equals a base of this length.
    pub(super) fn begin(&mut self, length: usize) {
        self.0.clear();
        if length > 0 {
            self.0.push(Piece { at: 0, from: 0, length: length as u32 });
        }
    }

    /// Notes that `length` new bytes replace a range.
    pub(super) fn note_edit(&mut self, replaced: Range<usize>, length: usize) {
        let (start, end) = (replaced.start as u32, replaced.end as u32);
        let mut first = self.0.partition_point(|piece| piece.end() <= start);
        if let Some(piece) = self.0.get_mut(first).filter(|piece| piece.at < start) {
            let rest = piece.rest(start);
            piece.length -= rest.length;
            first += 1;
            self.0.insert(first, rest);
        }
        let gone = self.0.iter().skip(first).take_while(|piece| piece.end() <= end).count();
        if gone > 0 {
            self.0.drain(first..first + gone);
        }
        for piece in self.0.iter_mut().skip(first) {
            *piece = piece.rest(piece.at.max(end));
            piece.at = piece.at - end + start + length as u32;
        }
    }

    /// Notes that the last bytes are zeros, as they are beyond the end of any base.
    pub(super) fn note_zeros(&mut self, zeros: Range<usize>) {
        self.0.push(Piece {
            at: zeros.start as u32,
            from: VALUE_BYTES_MAX as u32,
            length: zeros.len() as u32,
        });
    }

    /// Appends the splice that leads to `value`.
    pub(super) fn encode(&self, base: u64, value: &[u8], out: &mut Vec<u8>) {
        let mut pieces = self.0.iter().peekable();
        let mut done =
            pieces.next_if(|piece| piece.at == 0 && piece.from == 0).map_or(0, |piece| piece.length as usize);
        put_varint(out, base);
        put_varint(out, done as u64);
        for piece in pieces.filter(|piece| piece.length as usize > STEP_BYTES) {
            let from = piece.from as usize;
            put_step(out, tail(head(value, piece.at as usize), done), from..from + piece.length as usize);
            done = piece.end() as usize;
        }
        if done < value.len() {
            put_step(out, tail(value, done), 0..0);
        }
    }
}

/// The lengths of the beginning and of the end that two values share. These do not overlap.
#[inline]
pub(super) fn common_ends(old: &[u8], new: &[u8]) -> (usize, usize) {
    if old.is_empty() || new.is_empty() {
        return (0, 0);
    }
    let prefix = common_prefix(old, new);
    (prefix, common_suffix(tail(old, prefix), tail(new, prefix)))
}

/// Appends the splice between two nodes of a tree, in which an insertion moves the later bytes.
pub fn between_nodes(base: u64, old: &[u8], new: &[u8], out: &mut Vec<u8>) {
    let (prefix, suffix) = common_ends(old, new);
    let old = head(old, old.len() - suffix);
    let new = head(new, new.len() - suffix);
    put_varint(out, base);
    put_varint(out, prefix as u64);
    let mut blocks = None;
    // The ends of the last piece in both values.
    let mut done = prefix;
    let mut old_done = prefix;
    let mut at = prefix;
    while old.len() >= prefix + BLOCK_BYTES
        && let Some(block) = block_at(new, at)
    {
        let mut from = old_done + (at - done);
        if block_at(old, from) != Some(block) && at - done >= IN_PLACE_BYTES {
            let blocks = blocks.get_or_insert_with(|| index_blocks(old, prefix));
            from = blocks.get(slot_of(block)).map_or(0, |offset| usize::from(*offset));
        }
        if block_at(old, from) != Some(block) {
            // The steps grow within a long change, as in LZ4. An odd one still meets the blocks of the index.
            at += ((at - done) / BLOCK_BYTES) | 1;
            continue;
        }
        let skipped = tail(head(new, at), done);
        let before = common_suffix(head(old, from), skipped);
        let after = common_prefix(tail(old, from), tail(new, at));
        put_step(out, head(skipped, skipped.len() - before), from - before..from + after);
        at += after;
        done = at;
        old_done = from + after;
    }
    put_step(out, tail(new, done), old.len()..old.len() + suffix);
}

/// Appends the splice between two pages of a string, in which every byte keeps its place.
pub fn between_string_pages(base: u64, old: &[u8], new: &[u8], out: &mut Vec<u8>) {
    static ZEROS: [u8; super::paged_string::PAGE_BYTES] = [0; _];
    let unchanged_from = |at: usize| {
        let stored = common_prefix(tail(old, at), tail(new, at));
        let zeros = if at + stored < old.len() { 0 } else { common_prefix(&ZEROS, tail(new, at + stored)) };
        stored + zeros
    };
    let mut done = unchanged_from(0);
    put_varint(out, base);
    put_varint(out, done as u64);
    let mut at = done;
    while done < new.len() {
        let unchanged = unchanged_from(at);
        if unchanged >= BLOCK_BYTES || at + unchanged == new.len() {
            put_step(out, tail(head(new, at), done), at..at + unchanged);
            done = at + unchanged;
        }
        // The steps grow within a long change, at the price of a few unchanged bytes in the splice.
        at += unchanged;
        at = new.len().min(at + 1 + (at - done) / 4);
    }
}

fn put_step(out: &mut Vec<u8>, inserted: &[u8], piece: Range<usize>) {
    put_sized(out, inserted);
    put_varint(out, piece.start as u64);
    put_varint(out, piece.len() as u64);
}

/// The offsets of the blocks from `at` on, by their slots.
fn index_blocks(old: &[u8], mut at: usize) -> [u16; SLOTS] {
    let mut offsets = [0; SLOTS];
    while let Some(block) = block_at(old, at) {
        if let Some(offset) = offsets.get_mut(slot_of(block)) {
            *offset = at as u16;
        }
        at += BLOCK_BYTES;
    }
    offsets
}

#[inline(always)]
fn block_at(bytes: &[u8], at: usize) -> Option<u128> {
    Some(u128::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Fibonacci hashing.
#[inline(always)]
fn slot_of(block: u128) -> usize {
    let folded = block as u64 ^ ((block >> 64) as u64).rotate_left(29);
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
}

fn common_prefix(mut one: &[u8], mut other: &[u8]) -> usize {
    let length = one.len();
    while let Some((left, one_rest)) = one.split_first_chunk::<RUN_BYTES>()
        && let Some((right, other_rest)) = other.split_first_chunk::<RUN_BYTES>()
        && left == right
    {
        one = one_rest;
        other = other_rest;
    }
    while let (Some((left, one_rest)), Some((right, other_rest))) =
        (one.split_first_chunk(), other.split_first_chunk())
    {
        let differing = u128::from_le_bytes(*left) ^ u128::from_le_bytes(*right);
        if differing != 0 {
            return length - one.len() + differing.trailing_zeros() as usize / 8;
        }
        one = one_rest;
        other = other_rest;
    }
    length - one.len() + one.iter().zip(other).take_while(|(left, right)| left == right).count()
}

fn common_suffix(mut one: &[u8], mut other: &[u8]) -> usize {
    let length = one.len();
    while let Some((one_rest, left)) = one.split_last_chunk::<RUN_BYTES>()
        && let Some((other_rest, right)) = other.split_last_chunk::<RUN_BYTES>()
        && left == right
    {
        one = one_rest;
        other = other_rest;
    }
    while let (Some((one_rest, left)), Some((other_rest, right))) =
        (one.split_last_chunk(), other.split_last_chunk())
    {
        let differing = u128::from_le_bytes(*left) ^ u128::from_le_bytes(*right);
        if differing != 0 {
            return length - one.len() + differing.leading_zeros() as usize / 8;
        }
        one = one_rest;
        other = other_rest;
    }
    let pairs = one.iter().rev().zip(other.iter().rev());
    length - one.len() + pairs.take_while(|(left, right)| left == right).count()
}

#[inline(always)]
fn head(bytes: &[u8], end: usize) -> &[u8] {
    bytes.split_at(end).0
}

#[inline(always)]
fn tail(bytes: &[u8], start: usize) -> &[u8] {
    bytes.get(start..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the length of the splice.
    fn check(between: fn(u64, &[u8], &[u8], &mut Vec<u8>), old: &[u8], new: &[u8]) -> usize {
        let mut bytes = Vec::new();
        between(9, old, new, &mut bytes);
        let splice = Splice::decode(&bytes).expect("a splice");
        let mut built = vec![1];
        splice.apply(old, &mut built).expect("it is well formed");
        assert_eq!((splice.base, &built[..]), (9, new));
        bytes.len()
    }

    #[test]
    fn splice_rebuilds_any_value() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..5_000 {
            let highest = rng.choice([0, 1, 255]).expect("there are three");
            let old: Vec<u8> = (0..rng.usize(..300)).map(|_| rng.u8(..=highest)).collect();
            let mut new = old.clone();
            for _ in 0..rng.u8(..5) {
                let start = rng.usize(..=new.len());
                let end = new.len().min(start + rng.usize(..40));
                new.splice(start..end, (0..rng.usize(..40)).map(|_| rng.u8(..=highest)));
            }
            check(between_nodes, &old, &new);
            check(between_string_pages, &old, &new);
            // Any bytes may come from a backup.
            let mut built = Vec::new();
            if Splice::decode(&new).and_then(|splice| splice.apply(&old, &mut built)).is_some() {
                assert!(built.len() <= VALUE_BYTES_MAX);
            }
        }
    }

    #[test]
    fn splice_grows_with_the_change() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let mut entries: Vec<_> = (0..40).map(|_| format!("member:{:018}", rng.u32(..))).collect();
            let old = entries.concat();
            entries.remove(rng.usize(..40));
            entries.insert(rng.usize(..40), "another member".to_owned());
            assert!(check(between_nodes, old.as_bytes(), entries.concat().as_bytes()) < 100);

            let mut page = old.clone().into_bytes();
            page.resize(4096, 0);
            for _ in 0..3 {
                page[rng.usize(..4096)] ^= 1;
            }
            assert!(check(between_string_pages, old.as_bytes(), &page) < 50);
        }
    }

    #[test]
    fn splice_finds_the_bytes_behind_a_long_change() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let mut random = |length| (0..length).map(|_| rng.u8(..)).collect::<Vec<u8>>();
            let kept = random(500);
            let value = random(400);
            let old = [&random(400)[..], &kept, b"1"].concat();
            let new = [&value[..], &kept, b"2"].concat();
            assert!(check(between_nodes, &old, &new) < value.len() + 20);
        }
    }

    #[test]
    fn splice_keeps_its_stored_form() {
        let mut bytes = Vec::new();
        between_nodes(300, b"one two three", b"one 2 three", &mut bytes);
        assert_eq!(bytes, b"\xac\x02\x04\x012\x07\x06");
    }
}
