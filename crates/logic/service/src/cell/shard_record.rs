//! The usual record of a strong bucket in its encoded form: one value, whose dot is a revision of the shard.
//!
//! Every page and every header of a key with pages has this form. Reading it allocates nothing.
//!
//! Invariant: its bytes are those that [`Cell::encode`](super::Cell::encode) writes for the same cell.

use bytes::Bytes;
use slipring_model::Timestamp;

use super::Kind;
use super::codec::{FORMAT, HAS_BASELINES, HAS_CLEARED, HAS_EXPIRY, REGISTER, take, take_count, take_number};
use crate::varint::{put_varint, varint_bytes};

/// The format, one sibling, and the actor of shards.
const START: [u8; 4] = [FORMAT, 1, 0, 0];
/// One baseline, and the dot of the note of a kind.
const KIND_NOTE: [u8; 4] = [1, 0, 0, 0];
/// A version vector with one dot, and the actor of shards.
const ONE_REVISION: [u8; 3] = [1, 0, 0];
/// The most bytes of a record besides its value.
const OVERHEAD_BYTES_MAX: usize = 64;

/// A record with one value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardRecord<'v> {
    /// The revision of its last change. It identifies this version of the record.
    pub revision: u64,
    /// The time of that change.
    pub stamp: Timestamp,
    /// The Unix time in milliseconds at which the value expires.
    pub expires_at: Option<u64>,
    /// The kind of a header.
    pub kind: Kind,
    /// In the header of a key that has had cells: the cells up to this revision are dead.
    pub cleared: Option<u64>,
    /// The value.
    pub value: &'v [u8],
}

impl<'v> ShardRecord<'v> {
    /// Returns `None` for counters and tombstones, and for bytes that are no cell.
    #[must_use]
    pub fn decode(record: &'v [u8]) -> Option<Self> {
        let (&START, mut input) = record.split_first_chunk()? else { return None };
        let revision = take_number(&mut input).ok()?;
        let (&[stamp @ .., tag], mut input) = input.split_first_chunk::<9>()?;
        let stamp = Timestamp(u64::from_le_bytes(stamp));
        if tag & !(HAS_EXPIRY | HAS_BASELINES | HAS_CLEARED) != REGISTER || stamp > Timestamp::LATEST {
            return None;
        }
        let expires_at = if tag & HAS_EXPIRY == 0 { None } else { Some(take_number(&mut input).ok()?) };
        let kind = if tag & HAS_BASELINES == 0 { Kind::String } else { take_kind(&mut input)? };
        let cleared = if tag & HAS_CLEARED == 0 { None } else { Some(take_cleared(&mut input)?) };
        let length = take_count(&mut input).ok()?;
        let value = take(&mut input, length).ok()?;
        matches!(input, [0]).then_some(Self { revision, stamp, expires_at, kind, cleared, value })
    }

    /// Appends the record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(OVERHEAD_BYTES_MAX + self.value.len());
        self.append(out);
    }

    #[inline]
    fn append(&self, out: &mut Vec<u8>) {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.extend_from_slice(&START);
        put_varint(out, self.revision);
        out.extend_from_slice(&self.stamp.0.to_le_bytes());
        out.push(
            flag(self.expires_at.is_some(), HAS_EXPIRY)
                | flag(self.kind != Kind::String, HAS_BASELINES)
                | flag(self.cleared.is_some(), HAS_CLEARED),
        );
        if let Some(at) = self.expires_at {
            put_varint(out, at);
        }
        if self.kind != Kind::String {
            out.extend_from_slice(&KIND_NOTE);
            // Baselines are signed, so the lowest bit is the sign.
            out.push((self.kind as u8) << 1);
        }
        match self.cleared {
            None => {}
            Some(0) => out.push(0),
            Some(revision) => {
                out.extend_from_slice(&ONE_REVISION);
                put_varint(out, revision);
            }
        }
        put_varint(out, self.value.len() as u64);
        out.extend_from_slice(self.value);
        out.push(0);
    }

    /// The encoded record.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        let mut record = Vec::with_capacity(OVERHEAD_BYTES_MAX + self.value.len());
        self.encode(&mut record);
        record
    }

    /// The encoded record, in one allocation.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        // A `Bytes` with spare capacity would allocate again.
        let mut record = Vec::with_capacity(self.encoded_bytes());
        self.append(&mut record);
        record.into()
    }

    fn encoded_bytes(&self) -> usize {
        let kind = if self.kind == Kind::String { 0 } else { KIND_NOTE.len() + 1 };
        let cleared = match self.cleared {
            None => 0,
            Some(0) => 1,
            Some(revision) => ONE_REVISION.len() + varint_bytes(revision),
        };
        Self::page_bytes(self.revision, self.value.len())
            + self.expires_at.map_or(0, varint_bytes)
            + kind
            + cleared
    }

    /// The length of the record of a page, which has no expiry, kind or cells.
    #[must_use]
    pub fn page_bytes(revision: u64, value_bytes: usize) -> usize {
        // The tag and the empty context have one byte each.
        let fixed = START.len() + size_of::<Timestamp>() + 2;
        fixed + varint_bytes(revision) + varint_bytes(value_bytes as u64) + value_bytes
    }
}

fn take_kind(input: &mut &[u8]) -> Option<Kind> {
    let (&KIND_NOTE, [number, rest @ ..]) = input.split_first_chunk()? else { return None };
    *input = rest;
    let kind = Kind::with_number((number >> 1).into());
    (number & 1 == 0 && kind != Kind::String).then_some(kind)
}

fn take_cleared(input: &mut &[u8]) -> Option<u64> {
    if let [0, rest @ ..] = input {
        *input = rest;
        return Some(0);
    }
    *input = input.strip_prefix(&ONE_REVISION)?;
    take_number(input).ok().filter(|revision| *revision > 0)
}

#[cfg(test)]
mod tests {
    use slipring_model::{Actor, Dot};

    use super::super::{Cell, Change};
    use super::*;

    #[test]
    fn record_agrees_with_its_cell() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let mut stored: Option<Vec<u8>> = None;
            let mut counter = 0;
            for _ in 0..4 {
                counter += 1 + (rng.u64(..1 << 40) >> rng.u8(..40));
                let dot = Dot { actor: Actor::OF_SHARDS, counter };
                let value = Bytes::from(vec![7; rng.usize(..300)]);
                let expires_at = rng.bool().then(|| rng.u64(..));
                let kind = Kind::with_number(rng.i64(-3..7));
                let change = match rng.u8(..3) {
                    0 => Change::Clear { value: Some(value.clone()), expires_at },
                    _ => Change::Put { value: value.clone(), expires_at, seen: None },
                };
                let cell = stored.as_deref().map(|record| Cell::decode(record).expect("a cell"));
                let stamp = Timestamp(rng.u64(..1 << 50));
                let cell = cell.unwrap_or_default().changed(&change, dot, stamp).with_kind(dot, kind);
                let cell = if rng.bool() { cell.with_cells(dot) } else { cell };
                let mut bytes = Vec::new();
                cell.encode(&mut bytes);
                let cleared = cell.cleared().map(|cleared| cleared.iter().map(|dot| dot.counter).sum());
                let record =
                    ShardRecord { revision: counter, stamp, expires_at, kind, cleared, value: &value };
                assert_eq!(ShardRecord::decode(&bytes), Some(record));
                assert_eq!(ShardRecord::decode(&bytes[..rng.usize(..bytes.len())]), None);
                assert_eq!(record.to_vec(), bytes);
                assert_eq!((record.encoded_bytes(), &record.to_bytes()[..]), (bytes.len(), &bytes[..]));
                let page = ShardRecord { revision: counter, value: &value, ..ShardRecord::default() };
                assert_eq!(ShardRecord::page_bytes(counter, value.len()), page.to_vec().len());
                drop(cell);
                stored = Some(bytes);
            }
        }
    }
}
