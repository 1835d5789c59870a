//! Hints: which replica lacks which key.
//!
//! A hint holds no value. Its delivery sends the current cell with its original dots. So many missed writes
//! to one key need one hint, and a late delivery cannot restore an old value. Hints are records in a bucket
//! of their own, in a range for each target.
//!
//! Source: Dynamo (SOSP 2007), 4.6, with keys in place of values.

use std::ops::RangeInclusive;

use slipring_model::{BucketId, NodeId, Position};
use xxhash_rust::xxh3::xxh3_64;

/// The bucket that stores hints. No client bucket has this number.
pub const HINTS: BucketId = BucketId(u32::MAX);

/// One replica that lacks the newest cell of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The replica.
    pub target: NodeId,
    /// The key's bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: Vec<u8>,
}

impl Hint {
    /// The positions of all hints for `target`. Another target may have the same ones.
    #[must_use]
    pub fn positions(target: NodeId) -> RangeInclusive<Position> {
        let head = target.0.first_chunk::<8>().copied().unwrap_or_default();
        Position(u64::from_be_bytes(head)).of_cells()
    }

    /// The position of a new hint, from the key of its record. Few records may share a position. Format 0 has one
    /// position for all hints of a target, which is in the same range.
    #[must_use]
    pub fn position(target: NodeId, record_key: &[u8]) -> Position {
        let range = Self::positions(target);
        Position(range.start().0 + xxh3_64(record_key) % (range.end().0 - range.start().0))
    }

    /// The key of the record that stores this hint.
    #[must_use]
    pub fn record_key(target: NodeId, bucket: BucketId, key: &[u8]) -> Vec<u8> {
        [&target.0[..], &bucket.0.to_be_bytes(), key].concat()
    }

    /// Reads a hint from the key of its record; `None` if the key is not a hint's.
    #[must_use]
    pub fn from_record_key(bytes: &[u8]) -> Option<Self> {
        let (target, rest) = bytes.split_first_chunk::<32>()?;
        let (bucket, key) = rest.split_first_chunk::<4>()?;
        let bucket = BucketId(u32::from_be_bytes(*bucket));
        Some(Self { target: NodeId(*target), bucket, key: key.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_survives_its_record_key() {
        let hint = Hint { target: NodeId([7; 32]), bucket: BucketId(3), key: b"k".to_vec() };
        let key = Hint::record_key(hint.target, hint.bucket, &hint.key);
        assert_eq!(Hint::from_record_key(&key), Some(hint));
        assert_eq!(Hint::from_record_key(&key[..35]), None);
    }

    #[test]
    fn hints_of_a_target_are_in_one_range() {
        let target = NodeId([7; 32]);
        let range = Hint::positions(target);
        assert!(range.contains(&Position(0x0707_0707_0707_0707)), "format 0 has this one");
        let position = |key: &[u8]| Hint::position(target, key);
        assert!(range.contains(&position(b"a")) && range.contains(&position(b"b")));
        assert_ne!(position(b"a"), position(b"b"));
    }
}
