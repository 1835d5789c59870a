//! Requests on many keys of one bucket, which share one message and one reply.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use slipring_model::{BucketId, Error, Moment, limits};

/// Asks for the digests of the cells of several keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestMany {
    /// The bucket of the keys.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// The keys.
    pub keys: Packed<1>,
}

/// Several cells to merge into a replica's copies, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMany {
    /// The bucket of the keys.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// Whether the replica must report values that win over these cells.
    pub is_overwrite: bool,
    /// Each key with its encoded cell. That may be the bundle of a transaction.
    pub cells: Packed<2>,
}

/// Several requests for their coordinator, in order. Each needs the acknowledgements of its bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecuteMany {
    /// The bucket of the keys.
    pub bucket: BucketId,
    /// The sender's layout.
    pub epoch: u64,
    /// The milliseconds that the coordinator has for all of them.
    pub deadline_ms: u32,
    /// Each key with its encoded request.
    pub requests: Packed<2>,
    /// The deadline on the receiver's own clock. It travels after the message.
    #[serde(skip)]
    pub deadline: Option<Moment>,
}

/// The answer of a replica for one cell of a [`StoreMany`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ack {
    /// The cell is merged.
    Stored,
    /// The cell is merged into this one, in which a value wins that the coordinator has not seen.
    Overtaken(Bytes),
    /// The coordinator must send the cell again, alone, once it uses this layout.
    Again {
        /// The epoch of the layout.
        epoch: u64,
    },
    /// The replica could not store the cell.
    Failed,
}

/// Rows of `N` byte strings in one buffer, which all receivers share. Each string follows its length: four bytes, little-endian.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packed<const N: usize>(Bytes);

impl<const N: usize> Packed<N> {
    /// Packs rows.
    pub fn of<'r>(rows: impl Iterator<Item = [&'r [u8]; N]>) -> Self {
        let mut packer = Packer::with_room_for(0);
        rows.flatten().for_each(|string| packer.push(string));
        packer.finish()
    }

    /// The rows. Returns `None` if the bytes are malformed, or if they have more rows than a turn has requests.
    #[must_use]
    pub fn rows(&self) -> Option<Vec<[&[u8]; N]>> {
        let (mut rest, mut rows) = (
            self.0.as_ref(),
            Vec::with_capacity((self.0.len() / (20 * N * N)).min(limits::BATCH_REQUESTS_MAX)),
        );
        while !rest.is_empty() && rows.len() < limits::BATCH_REQUESTS_MAX {
            let mut row = [rest; N];
            for string in &mut row {
                let (length, after) = rest.split_first_chunk()?;
                (*string, rest) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            }
            rows.push(row);
        }
        rest.is_empty().then_some(rows)
    }

    /// A string of one of the rows, without a copy.
    ///
    /// # Panics
    /// If the string is not from [`Packed::rows`] of this value.
    #[must_use]
    pub fn share(&self, string: &[u8]) -> Bytes {
        self.0.slice_ref(string)
    }

    pub(crate) fn weight(&self) -> usize {
        self.0.len()
    }
}

/// Builds a [`Packed`] from its strings, row after row.
#[derive(Debug)]
pub struct Packer<const N: usize>(Vec<u8>);

impl<const N: usize> Packer<N> {
    /// An empty buffer with room for the given number of usual rows: a key, and perhaps a short value.
    #[must_use]
    pub fn with_room_for(rows: usize) -> Self {
        Self(Vec::with_capacity(rows * if N == 1 { 48 } else { 192 }))
    }

    /// Adds a string.
    #[inline]
    pub fn push(&mut self, string: &[u8]) {
        self.0.extend_from_slice(&(string.len() as u32).to_le_bytes());
        self.0.extend_from_slice(string);
    }

    /// Adds the string that `append` appends, and returns its result.
    #[inline]
    pub fn push_with<R>(&mut self, append: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let start = self.0.len();
        self.push(&[]);
        let result = append(&mut self.0);
        if let Some((length, string)) = self.0.get_mut(start..).and_then(<[u8]>::split_first_chunk_mut) {
            *length = (string.len() as u32).to_le_bytes();
        }
        result
    }

    /// The bytes so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The rows.
    #[must_use]
    pub fn finish(self) -> Packed<N> {
        Packed(self.0.into())
    }
}

/// Reads the responses of a batch into one buffer, so that none needs an allocation of its own.
pub(crate) fn responses<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Result<Bytes, Error>>, D::Error> {
    let all = Vec::<Result<&[u8], Error>>::deserialize(input)?;
    let mut bytes = Vec::with_capacity(all.iter().flatten().map(|response| response.len()).sum());
    all.iter().flatten().for_each(|response| bytes.extend_from_slice(response));
    let mut bytes = Bytes::from(bytes);
    Ok(all.into_iter().map(|response| Ok(bytes.split_to(response?.len()))).collect())
}

impl Ack {
    pub(crate) fn weight(&self) -> usize {
        12 + if let Self::Overtaken(cell) = self { cell.len() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_whole_or_not_at_all() {
        let rows: [[&[u8]; 2]; 2] = [[b"key", b""], [b"", b"cell"]];
        let packed = Packed::of(rows.into_iter());
        assert_eq!(packed.rows(), Some(rows.to_vec()));
        let is_valid = |length: &usize| Packed::<2>(packed.0.slice(..*length)).rows().is_some();
        assert_eq!((0..packed.weight()).filter(is_valid).collect::<Vec<_>>(), [0, 11]);
    }

    #[test]
    fn rows_are_limited() {
        let read = |count| Packed::of(std::iter::repeat_n([&b"k"[..]], count)).rows().map(|rows| rows.len());
        assert_eq!(read(limits::BATCH_REQUESTS_MAX), Some(limits::BATCH_REQUESTS_MAX));
        assert_eq!(read(limits::BATCH_REQUESTS_MAX + 1), None);
    }
}
