//! Stores a large state in cells of its key, so that a write logs only the pieces that it changes.
//!
//! A write gives a whole new state. The stored pieces are searched in it near their former places, because an edit may have shifted
//! the bytes behind it. Only the gaps between the pieces that were found are written.

use std::borrow::Cow;
use std::collections::BTreeSet;

use memchr::memmem;

use crate::Cells;

/// The longest piece, and the largest shift after which a piece is still found.
const PIECE_BYTES: usize = 8 * 1024;
/// A shorter piece is written again together with its neighbours, so that many small edits leave no crumbs.
const KEPT_BYTES_MIN: usize = PIECE_BYTES / 4;
/// A state up to this length stays in the header.
const WHOLE_BYTES_MAX: usize = 2 * PIECE_BYTES;

/// A part of a state. Its number is its subkey.
#[derive(Clone, Debug)]
pub(super) struct Piece<'b> {
    pub(super) number: u32,
    pub(super) bytes: Cow<'b, [u8]>,
}

/// A part of a new state.
#[derive(Debug, PartialEq)]
enum Part<'b> {
    Kept(u32),
    New(&'b [u8]),
}

/// Returns `None` if a piece is missing.
pub(super) fn load<'c>(cells: &Cells<'c>, numbers: &[u32]) -> Option<Vec<Piece<'c>>> {
    let load = |&number: &u32| Some(Piece { number, bytes: cells.at(&number.to_be_bytes())?.bytes });
    numbers.iter().map(load).collect()
}

/// Replaces the stored pieces by those of a state. Returns their numbers, or none if the state belongs in the header.
pub(super) fn store(cells: &mut Cells<'_>, stored: &[Piece<'_>], state: &[u8]) -> Vec<u32> {
    let parts = if state.len() > WHOLE_BYTES_MAX { divide(stored, state) } else { Vec::new() };
    let kept_number = |part: &Part<'_>| if let Part::Kept(number) = part { Some(*number) } else { None };
    let kept: BTreeSet<u32> = parts.iter().filter_map(kept_number).collect();
    let mut free = (0..).filter(|number| !kept.contains(number));
    let mut numbers = Vec::with_capacity(parts.len());
    for part in parts {
        numbers.push(match part {
            Part::Kept(number) => number,
            Part::New(bytes) => {
                let number: u32 = free.next().expect("a state has few pieces");
                cells.put_at(number.to_be_bytes().to_vec(), bytes.to_vec(), None);
                number
            }
        });
    }
    let used: BTreeSet<&u32> = numbers.iter().collect();
    for piece in stored.iter().filter(|piece| !used.contains(&piece.number)) {
        cells.remove_at(piece.number.to_be_bytes().to_vec());
    }
    numbers
}

fn divide<'b>(stored: &[Piece<'_>], state: &'b [u8]) -> Vec<Part<'b>> {
    let mut parts = Vec::new();
    let mut rest = state;
    // The bytes of the pieces that were not found since the last one that was.
    let mut skipped = 0;
    for piece in stored {
        match find(&piece.bytes, rest, skipped) {
            Some(at) => {
                let gap;
                (gap, rest) = rest.split_at(at);
                rest = rest.split_at(piece.bytes.len()).1;
                parts.extend(new_parts(gap));
                parts.push(Part::Kept(piece.number));
                skipped = 0;
            }
            None => skipped += piece.bytes.len(),
        }
    }
    parts.extend(new_parts(rest));
    parts
}

/// The place of a piece near the expected one.
fn find(piece: &[u8], bytes: &[u8], expected: usize) -> Option<usize> {
    if piece.len() < KEPT_BYTES_MIN {
        return None;
    }
    if bytes.get(expected..).is_some_and(|there| there.starts_with(piece)) {
        return Some(expected);
    }
    let start = expected.saturating_sub(PIECE_BYTES);
    let near = bytes.get(start..bytes.len().min(expected + PIECE_BYTES + piece.len()))?;
    Some(start + memmem::find(near, piece)?)
}

/// Cuts a gap into pieces of equal lengths.
fn new_parts(gap: &[u8]) -> impl Iterator<Item = Part<'_>> {
    let count = gap.len().div_ceil(PIECE_BYTES).max(1);
    gap.chunks(gap.len().div_ceil(count).max(1)).map(Part::New)
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    fn random(rng: &mut Rng, length: usize) -> Vec<u8> {
        std::iter::repeat_with(|| rng.u8(..)).take(length).collect()
    }

    /// Returns the bytes that were written.
    fn rewrite(stored: &mut Vec<Piece<'static>>, state: &[u8]) -> usize {
        let mut written = 0;
        let piece = |(number, part)| match part {
            Part::Kept(kept) => Piece { number, ..stored[kept as usize].clone() },
            Part::New(bytes) => {
                written += bytes.len();
                Piece { number, bytes: bytes.to_vec().into() }
            }
        };
        *stored = (0..).zip(divide(stored, state)).map(piece).collect();
        assert_eq!(stored.iter().flat_map(|piece| piece.bytes.iter().copied()).collect::<Vec<_>>(), state);
        written
    }

    #[test]
    fn small_edits_write_little_and_leave_few_pieces() {
        let mut rng = Rng::with_seed(1);
        let mut state = random(&mut rng, 200_000);
        let mut stored = Vec::new();
        assert_eq!(rewrite(&mut stored, &state), state.len());
        assert_eq!(rewrite(&mut stored, &state), 0);
        for _ in 0..300 {
            let at = rng.usize(..state.len() - 100);
            let lengths = [rng.usize(..100), rng.usize(..100), rng.usize(..100)];
            state.splice(at..at + lengths[0], random(&mut rng, lengths[1]));
            state.extend(random(&mut rng, lengths[2]));
            assert!(rewrite(&mut stored, &state) <= 3 * PIECE_BYTES);
            assert!(stored.len() <= state.len() / KEPT_BYTES_MIN);
        }
    }

    #[test]
    fn any_state_follows_any_other() {
        let mut rng = Rng::with_seed(2);
        let mut stored = Vec::new();
        for _ in 0..200 {
            // Long runs of one byte let a piece match in many places.
            let run = |_| vec![rng.u8(..2); rng.usize(..3 * PIECE_BYTES)];
            rewrite(&mut stored, &(0..6).flat_map(run).collect::<Vec<_>>());
        }
    }
}
