//! The usual cell in its encoded form: one value, without counters and subkeys.
//!
//! Its bytes are enough to compute its digest, and to see that it replaces the cell before it.
//!
//! Invariant: for bytes that [`Cell::encode`] writes, each result equals that of the decoded cell.

use std::borrow::Cow;
use std::mem::ManuallyDrop;

use slipring_model::{Dot, Timestamp, VersionVector};
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{FORMAT, HAS_EXPIRY, REGISTER, SKELETON_BYTES, take_count, take_dot, take_number};
use super::{Cell, Content, InvalidCell, Sibling, Siblings};

/// A valid encoded cell with one value.
#[derive(Clone, Copy, Debug)]
pub struct PlainCell<'a> {
    dot: Dot,
    /// The time of the write.
    pub stamp: Timestamp,
    /// The Unix time in milliseconds at which the value expires.
    pub expires_at: Option<u64>,
    /// The bytes before the value and its length.
    head: &'a [u8],
    value: &'a [u8],
    /// The bytes after the value: the number of other actors in the context, and their dots.
    others: &'a [u8],
}

impl<'a> PlainCell<'a> {
    /// Returns `None` for all other cells, and for bytes that are no cell.
    #[must_use]
    #[inline(always)]
    pub fn of(bytes: &'a [u8]) -> Option<Self> {
        let mut input = bytes.strip_prefix(&[FORMAT, 1])?;
        let dot = take_dot(&mut input).ok()?;
        let ([stamp @ .., tag], mut input) = input.split_first_chunk::<9>()?;
        let stamp =
            Some(Timestamp(u64::from_le_bytes(*stamp))).filter(|stamp| *stamp <= Timestamp::LATEST)?;
        let expires_at = match *tag {
            REGISTER => None,
            HAS_EXPIRY => Some(take_number(&mut input).ok()?),
            _ => return None,
        };
        let (head, _) = bytes.split_at(bytes.len() - input.len());
        let length = take_count(&mut input).ok()?;
        let (value, input) = input.split_at(length);
        let is_valid = matches!(input, [0]) || context(dot, input).is_some();
        is_valid.then_some(Self { dot, stamp, expires_at, head, value, others: input })
    }

    /// The decoded cell.
    #[must_use]
    #[inline(always)]
    pub fn cell(&self) -> Cell<'a> {
        let Self { dot, stamp, expires_at, value, others, .. } = *self;
        let context = match others {
            [0] => VersionVector::of(dot),
            _ => context(dot, others).expect("a plain cell is valid"),
        };
        let content = Content::Register(Cow::Borrowed(value));
        let sibling = Sibling { dot, stamp, expires_at, content, baselines: Vec::new(), cleared: None };
        Cell { siblings: Siblings::one(sibling), context }
    }

    /// Whether this is a later write of the same actor, with the same other writes before it. If so, [`Cell::replaces`] holds.
    #[must_use]
    #[inline]
    pub fn follows(&self, older: &PlainCell<'_>) -> bool {
        self.dot.actor == older.dot.actor
            && self.dot.counter > older.dot.counter
            && self.others.iter().eq(older.others)
    }

    /// As [`Cell::digest`].
    #[must_use]
    #[inline]
    pub fn digest(&self) -> u64 {
        let mut buffer = [0; SKELETON_BYTES];
        let Some(skeleton) = buffer.get_mut(..self.head.len() + self.others.len()) else {
            return xxh3_64(&[self.head, self.others].concat());
        };
        let (head, others) = skeleton.split_at_mut(self.head.len());
        head.copy_from_slice(self.head);
        others.copy_from_slice(self.others);
        xxh3_64(skeleton)
    }
}

/// Calls `with` once, with the cell of a record. An absent record has an empty cell.
///
/// # Errors
/// The record is no cell. `with` is not called then.
#[inline(always)]
pub fn with_cell(record: Option<&[u8]>, mut with: impl FnMut(&Cell<'_>)) -> Result<(), InvalidCell> {
    // Each cell is built in a place of its own. A common one would cost a copy.
    let (borrowed, other);
    let cell: &Cell<'_> = match PlainCell::of(record.unwrap_or_default()) {
        Some(found @ PlainCell { others: [0], .. }) => {
            // With a single actor the cell owns no memory, and its drop would only search for some.
            borrowed = ManuallyDrop::new(found.cell());
            &borrowed
        }
        Some(found) => {
            other = found.cell();
            &other
        }
        None => {
            other = record.map_or_else(|| Ok(Cell::default()), Cell::decode)?;
            &other
        }
    };
    with(cell);
    Ok(())
}

/// The context of a cell. Returns `None` if `others` is invalid, or has the actor of `dot`.
fn context(dot: Dot, mut others: &[u8]) -> Option<VersionVector> {
    let mut context = VersionVector::of(dot);
    for _ in 0..take_count(&mut others).ok()? {
        context.add(take_dot(&mut others).ok().filter(|other| other.actor != dot.actor)?);
    }
    others.is_empty().then_some(context)
}
