//! The records of stored collections: numbers and strings, written in place.

use std::ops::Range;

use slipring_model::Error;
use slipring_service::keyspace::damaged;
use slipring_service::varint::{encode_varint, put_varint, take_varint};
use smallvec::SmallVec;

const SCRATCH_BYTES: usize = 64;
/// The longest encoding of a number.
pub(crate) const NUMBER_BYTES_MAX: usize = 10;

/// A key or a value on its way into a tree. A short one needs no allocation.
pub(crate) type Scratch = SmallVec<u8, SCRATCH_BYTES>;

#[inline]
pub(crate) fn joined(head: &[u8], tail: &[u8]) -> Scratch {
    let length = head.len() + tail.len();
    if length > SCRATCH_BYTES {
        return Scratch::from_vec([head, tail].concat());
    }
    let mut buffer = [0; SCRATCH_BYTES];
    let mut gap = Gap(&mut buffer);
    gap.raw(head);
    gap.raw(tail);
    Scratch::inline_with_length(buffer, length)
}

/// Room of a known size, which is filled from the front.
pub(crate) struct Gap<'g>(pub(crate) &'g mut [u8]);

impl<'g> Gap<'g> {
    /// Replaces a range of a buffer by a gap, and moves the bytes behind it.
    #[inline]
    pub(crate) fn open(buffer: &'g mut Vec<u8>, replaced: Range<usize>, length: usize) -> Self {
        let old_length = buffer.len();
        let end = replaced.start + length;
        if end != replaced.end {
            let new_length = end + (old_length - replaced.end);
            if new_length > old_length {
                buffer.resize(new_length, 0);
            }
            buffer.copy_within(replaced.end..old_length, end);
            buffer.truncate(new_length);
        }
        Self(buffer.get_mut(replaced.start..end).expect("the buffer has grown"))
    }

    #[inline(always)]
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        let (filled, rest) = std::mem::take(&mut self.0).split_at_mut(bytes.len());
        filled.copy_from_slice(bytes);
        self.0 = rest;
    }

    #[inline(always)]
    pub(crate) fn number(&mut self, number: u64) {
        encode_varint(number, |byte| self.byte(byte));
    }

    #[inline(always)]
    pub(crate) fn zeros(&mut self, count: usize) {
        if count > 0 {
            self.0.split_off_mut(..count).expect("the gap was measured").fill(0);
        }
    }

    #[inline(always)]
    fn byte(&mut self, byte: u8) {
        *self.0.split_off_first_mut().expect("the gap was measured") = byte;
    }
}

/// Some numbers, and then bytes up to the end.
pub(crate) fn record(numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 * numbers.len() + rest.len());
    numbers.iter().for_each(|number| put_varint(&mut out, *number));
    out.extend_from_slice(rest);
    out
}

/// Reads a [`record`].
#[inline]
pub(crate) fn fields<const N: usize>(mut input: &[u8]) -> Result<([u64; N], &[u8]), Error> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = take_varint(&mut input).ok_or_else(damaged)?;
    }
    Ok((numbers, input))
}

/// Splits a sort key into its first eight bytes, as a big-endian number, and the rest.
pub(crate) fn split_number(key: &[u8]) -> (u64, &[u8]) {
    key.split_first_chunk().map_or((0, key), |(number, rest)| (u64::from_be_bytes(*number), rest))
}

pub(crate) fn join_number(number: u64, rest: &[u8]) -> Scratch {
    joined(&number.to_be_bytes(), rest)
}
