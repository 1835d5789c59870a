//! The id of an entry in a stream: a time in milliseconds, and a sequence number.

use slipring_formats::resp::Digits;
use slipring_service::integer;

use crate::encoding::{Scratch, joined, split_number};
use crate::fault::Done;

const INVALID: &str = "ERR Invalid stream ID specified as stream command argument";
/// Redis reads no longer id.
const TEXT_BYTES_MAX: usize = 127;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) u64, pub(crate) u64);

impl Id {
    pub(crate) const MIN: Self = Self(0, 0);
    pub(crate) const MAX: Self = Self(u64::MAX, u64::MAX);

    /// Reads `ms` or `ms-sequence`.
    pub(crate) fn parse(text: &[u8]) -> Done<Self> {
        Self::parse_with(text, 0)
    }

    /// Also reads `-` and `+`. `sequence` completes an id that has none.
    pub(crate) fn parse_end(text: &[u8], sequence: u64) -> Done<Self> {
        match text {
            b"-" => Ok(Self::MIN),
            b"+" => Ok(Self::MAX),
            _ => Self::parse_with(text, sequence),
        }
    }

    /// The first id of an interval. `(` excludes the id after it.
    pub(crate) fn parse_first(text: &[u8]) -> Done<Self> {
        match text {
            [b'(', id @ ..] if !id.is_empty() => {
                Self::parse(id)?.next().ok_or("ERR invalid start ID for the interval".into())
            }
            _ => Self::parse_end(text, 0),
        }
    }

    /// The last id of an interval.
    pub(crate) fn parse_last(text: &[u8]) -> Done<Self> {
        match text {
            [b'(', id @ ..] if !id.is_empty() => {
                let previous = Self::parse_with(id, u64::MAX)?.number().checked_sub(1);
                previous.map(Self::of_number).ok_or("ERR invalid end ID for the interval".into())
            }
            _ => Self::parse_end(text, u64::MAX),
        }
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    pub(crate) fn text(self) -> Scratch {
        joined(&joined(&Digits::unsigned(self.0), b"-"), &Digits::unsigned(self.1))
    }

    /// The key in a tree.
    pub(crate) fn key(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    pub(crate) fn of_key(key: &[u8]) -> Self {
        let (ms, rest) = split_number(key);
        Self(ms, split_number(rest).0)
    }

    fn parse_with(text: &[u8], sequence: u64) -> Done<Self> {
        let mut parts = text.splitn(2, |byte| *byte == b'-').map(unsigned);
        let id = parts
            .next()
            .flatten()
            .zip(parts.next().unwrap_or(Some(sequence)))
            .filter(|_| text.len() <= TEXT_BYTES_MAX);
        id.map(|(ms, sequence)| Self(ms, sequence)).ok_or(INVALID.into())
    }

    fn number(self) -> u128 {
        u128::from(self.0) << 64 | u128::from(self.1)
    }

    fn of_number(number: u128) -> Self {
        Self((number >> 64) as u64, number as u64)
    }
}

/// Reads a number as leniently as Redis does here: with spaces, a plus sign or zeros before it.
fn unsigned(text: &[u8]) -> Option<u64> {
    match integer(text) {
        Some(number) => u64::try_from(number).ok(),
        None => str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok(),
    }
}
