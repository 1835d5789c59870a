//! The stored form of a message: fields of a fixed size in big-endian order, and then the body.
//!
//! The first three fields are the sort key, so a replica sorts a cell without decoding it.

use bytes::{Buf, BufMut, Bytes};

/// The bytes of the region, the visible time and the sequence.
const SORT_KEY_BYTES: usize = 17;
/// The bytes before the body.
const FIELDS_BYTES: usize = SORT_KEY_BYTES + 25;

/// The value that keeps the id of an acknowledged message taken. It is too short for a record, so no search finds it.
pub(crate) const ACKNOWLEDGED: &[u8] = b"-";

/// A message in its cell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'c> {
    pub(crate) is_dead: bool,
    /// The end of its delay or lease, or else the time of its arrival in its region.
    pub(crate) visible_at_ms: u64,
    /// The number of messages that were sent before it.
    pub(crate) sequence: u64,
    /// The lease of the only valid receipt, or 0.
    pub(crate) lease: u64,
    pub(crate) sent_at_ms: u64,
    /// The number of times that it was received while it was not dead.
    pub(crate) attempt: u32,
    pub(crate) attempts: u32,
    pub(crate) keeps_id: bool,
    pub(crate) body: &'c [u8],
}

impl<'c> Record<'c> {
    /// `None` if the cell has no message.
    pub(crate) fn decode(bytes: &'c [u8]) -> Option<Self> {
        let (mut fields, body) = bytes.split_at_checked(FIELDS_BYTES)?;
        Some(Self {
            is_dead: fields.get_u8() != 0,
            visible_at_ms: fields.get_u64(),
            sequence: fields.get_u64(),
            lease: fields.get_u64(),
            sent_at_ms: fields.get_u64(),
            attempt: fields.get_u32(),
            attempts: fields.get_u32(),
            keeps_id: fields.get_u8() != 0,
            body,
        })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(FIELDS_BYTES + self.body.len());
        bytes.put_u8(self.is_dead.into());
        for number in [self.visible_at_ms, self.sequence, self.lease, self.sent_at_ms] {
            bytes.put_u64(number);
        }
        bytes.put_u32(self.attempt);
        bytes.put_u32(self.attempts);
        bytes.put_u8(self.keeps_id.into());
        bytes.put_slice(self.body);
        bytes.into()
    }

    /// Whether the message becomes a dead letter if its current attempt fails.
    pub(crate) fn is_on_last_attempt(&self) -> bool {
        !self.is_dead && self.attempt >= self.attempts
    }
}

/// The body in an encoded record, without a copy.
pub(crate) fn body_of(encoded: &Bytes) -> Bytes {
    encoded.slice(FIELDS_BYTES..)
}

/// The sort key of a cell, if it has a message.
pub(crate) fn sort_key(bytes: &[u8]) -> Option<Bytes> {
    bytes.get(..FIELDS_BYTES)?.get(..SORT_KEY_BYTES).map(Bytes::copy_from_slice)
}

/// The sort key at which the live messages or the dead letters begin.
pub(crate) fn start_of(is_dead: bool) -> Bytes {
    Bytes::from_static(if is_dead { &[1] } else { &[0] })
}
