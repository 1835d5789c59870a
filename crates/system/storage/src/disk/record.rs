//! The form of a record in the log, in the tables and in the store.
//!
//! Keys are `bucket, position, key`, big-endian, so the order of their bytes is the order of records. Each record begins
//! with its checksum. A removed record is empty.

use slipring_model::{BucketId, Position};

use crate::RecordKey;

/// The most bytes of one record with its checksum.
pub const RECORD_BYTES_MAX: u64 = 1 << 31;
/// The length of the checksum.
pub(super) const SUM_BYTES: usize = 4;
/// The bytes of a key that precede the record's own key.
pub(super) const PLACE_BYTES: usize = 12;

/// Appends the stored form of a key.
#[inline(always)]
pub(super) fn push_key(at: RecordKey<'_>, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&at.bucket.0.to_be_bytes());
    bytes.extend_from_slice(&at.position.0.to_be_bytes());
    bytes.extend_from_slice(at.key);
}

/// The stored form of a key.
pub(super) fn store_key(at: RecordKey<'_>) -> Vec<u8> {
    let mut key = Vec::with_capacity(PLACE_BYTES + at.key.len());
    push_key(at, &mut key);
    key
}

/// The key of a record from its stored form.
#[must_use]
pub fn record_key(stored: &[u8]) -> Option<RecordKey<'_>> {
    let (bucket, rest) = stored.split_first_chunk::<4>()?;
    let (position, key) = rest.split_first_chunk::<8>()?;
    let (bucket, position) = (u32::from_be_bytes(*bucket), u64::from_be_bytes(*position));
    Some(RecordKey { bucket: BucketId(bucket), position: Position(position), key })
}

/// The next possible key after all records of `bucket` up to and including position `last`.
pub(super) fn end_key(bucket: BucketId, last: Position) -> Vec<u8> {
    match (last.0.checked_add(1), bucket.0.checked_add(1)) {
        (Some(next), _) => store_key(RecordKey { bucket, position: Position(next), key: &[] }),
        (None, Some(next)) => next.to_be_bytes().to_vec(),
        (None, None) => vec![0xff; PLACE_BYTES + 1 + slipring_model::limits::RECORD_NAME_BYTES_MAX],
    }
}

/// Appends a record with its checksum.
#[inline(always)]
pub(super) fn seal(record: &[u8], bytes: &mut Vec<u8>) {
    assert!(
        (record.len() as u64) < RECORD_BYTES_MAX - SUM_BYTES as u64,
        "a record this long could not be read back"
    );
    bytes.extend_from_slice(&checksum(record));
    bytes.extend_from_slice(record);
}

/// The record without its checksum, or `None` if they do not match.
#[must_use]
pub fn unseal(sealed: &[u8]) -> Option<&[u8]> {
    let (sum, record) = sealed.split_first_chunk::<SUM_BYTES>()?;
    (checksum(record) == *sum).then_some(record)
}

fn checksum(record: &[u8]) -> [u8; SUM_BYTES] {
    (xxhash_rust::xxh3::xxh3_64(record) as u32).to_le_bytes()
}
