//! A batch of writes as bytes of the log, and back.
//!
//! A batch begins with a header: the length of its writes (4 bytes), its number (8), the checksum of its writes (8), and the
//! checksum of these fields (4). Each write has the length of its key (2), the length of its record (4), the key, and the
//! record, both in their stored form. Numbers are little-endian. In a sealed directory, the writes of a batch are sealed together.

use xxhash_rust::xxh3::xxh3_64;

use super::record::{PLACE_BYTES, SUM_BYTES, push_key, seal};
use crate::Write;
use crate::seal::Seal;

pub(super) const HEADER_BYTES: usize = 24;
const WRITE_BYTES: usize = 6;

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The length of the writes in bytes.
    pub(super) length: u32,
    /// The number of the batch. Each batch has the next one.
    pub(super) number: u64,
    sum: u64,
}

/// An encoded batch. Each form has space for a header first.
pub(super) struct Batch {
    clear: Vec<u8>,
    /// The form for the log, if that is sealed.
    sealed: Option<Vec<u8>>,
}

impl Batch {
    /// Encodes writes. The batch has no number yet.
    pub(super) fn of(writes: &[Write<'_>], keys: Option<&Seal>) -> Self {
        let length = |write: &Write<'_>| {
            let record = write.record.map_or(0, |record| SUM_BYTES + record.len());
            (PLACE_BYTES + write.at.key.len(), record)
        };
        let all = writes.iter().map(length).map(|(key, record)| WRITE_BYTES + key + record).sum::<usize>();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + all);
        bytes.resize(HEADER_BYTES, 0);
        for write in writes {
            let (key, record) = length(write);
            bytes.extend_from_slice(&u16::try_from(key).expect("keys are shorter than 64 KiB").to_le_bytes());
            bytes.extend_from_slice(
                &u32::try_from(record).expect("records are shorter than 4 GiB").to_le_bytes(),
            );
            push_key(write.at, &mut bytes);
            if let Some(record) = write.record {
                seal(record, &mut bytes);
            }
        }
        let sealed = keys.map(|keys| {
            let mut sealed = vec![0; HEADER_BYTES];
            keys.batches.seal_randomly(bytes.get(HEADER_BYTES..).unwrap_or_default(), &mut sealed);
            sealed
        });
        Self { clear: bytes, sealed }
    }

    /// The writes, for [`writes`].
    pub(super) fn writes(&self) -> &[u8] {
        self.clear.get(HEADER_BYTES..).unwrap_or_default()
    }

    /// Gives the batch its number. Returns its bytes for the log.
    pub(super) fn numbered(&mut self, number: u64) -> &[u8] {
        let bytes = self.sealed.as_mut().unwrap_or(&mut self.clear);
        // In a sealed log, the checksum is that of the sealed bytes. Otherwise it would tell something about the writes.
        let writes = bytes.get(HEADER_BYTES..).unwrap_or_default();
        let length = u32::try_from(writes.len()).expect("batches are shorter than 4 GiB");
        let header = Header { length, number, sum: xxh3_64(writes) }.encode();
        bytes.iter_mut().zip(header).for_each(|(place, byte)| *place = byte);
        bytes
    }
}

impl Header {
    pub(super) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let (length, rest) = bytes.split_at_mut(4);
        let (number, rest) = rest.split_at_mut(8);
        length.copy_from_slice(&self.length.to_le_bytes());
        number.copy_from_slice(&self.number.to_le_bytes());
        rest.split_at_mut(8).0.copy_from_slice(&self.sum.to_le_bytes());
        if let Some((fields, sum)) = bytes.split_last_chunk_mut::<4>() {
            *sum = (xxh3_64(fields) as u32).to_le_bytes();
        }
        bytes
    }

    /// Decodes a header. Returns `None` if it is damaged.
    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let (length, rest) = bytes.split_first_chunk::<4>()?;
        let (number, rest) = rest.split_first_chunk::<8>()?;
        let sum = rest.first_chunk::<8>()?;
        let (length, number) = (u32::from_le_bytes(*length), u64::from_le_bytes(*number));
        let header = Self { length, number, sum: u64::from_le_bytes(*sum) };
        (header.encode() == *bytes).then_some(header)
    }

    /// Whether these are the writes of the batch.
    pub(super) fn fits(&self, writes: &[u8]) -> bool {
        xxh3_64(writes) == self.sum
    }
}

/// The keys and records of an encoded batch, in their stored form.
pub(super) fn writes(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (key_bytes, rest) = bytes.split_first_chunk::<2>()?;
        let (record_bytes, rest) = rest.split_first_chunk::<4>()?;
        let (key, rest) = rest.split_at_checked(u16::from_le_bytes(*key_bytes).into())?;
        let (record, rest) = rest.split_at_checked(u32::from_le_bytes(*record_bytes) as usize)?;
        bytes = rest;
        Some((key, record))
    })
}
