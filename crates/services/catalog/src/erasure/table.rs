//! The hashes of all pieces of an extent: first those of the chunks, then those of the parity, stripe by stripe. In a sliced extent,
//! the hashes of the slices begin the second half.
//!
//! The code finds no damage by itself. Each shard ends with this table, and the record of the extent has the hashes of its two halves.

use bytes::Bytes;
use slipring_model::planted;

use crate::erasure::hash::{Content, Hash};
use crate::erasure::shape::{PIECE_BYTES, Shape};

/// A table that matches the record of its extent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The shape of the extent.
    pub shape: Shape,
    /// The table as a shard has it.
    pub bytes: Bytes,
}

impl Table {
    /// Accepts the bytes of a shard if they have the hashes of the record.
    #[must_use]
    pub fn check(shape: Shape, bytes: Bytes, (content, parity): (Hash, Hash)) -> Option<Self> {
        let table = Self { shape, bytes };
        (table.content().hash == content && table.parity() == parity).then_some(table)
    }

    /// The hashes of the chunks.
    #[must_use]
    pub fn of_chunks(&self) -> Bytes {
        self.bytes.slice(..self.bytes.len().min(32 * self.shape.chunks()))
    }

    /// The content of the extent.
    #[must_use]
    pub fn content(&self) -> Content {
        Content { bytes: self.shape.bytes, hash: Hash::of(&self.of_chunks()) }
    }

    /// The hash of the hashes of the parity.
    #[must_use]
    pub fn parity(&self) -> Hash {
        Hash::of(self.bytes.get(32 * self.shape.chunks()..).unwrap_or_default())
    }

    /// All chunks of a sliced extent. `None` if its slices do not add up to its content.
    #[must_use]
    pub fn join(&self, slices: &[Bytes]) -> Option<Vec<Bytes>> {
        let extent = Bytes::from(slices.concat());
        // Planted bug: a read of a blob uses a piece without a look at its hash.
        let is_right = Content::of(&extent) == Some(self.content()) || planted("UseUncheckedPiece");
        is_right.then(|| extent.chunks(PIECE_BYTES).map(|chunk| extent.slice_ref(chunk)).collect())
    }

    /// Whether a piece is the right one.
    #[must_use]
    pub fn has(&self, shard: usize, stripe: usize, piece: &[u8]) -> bool {
        let code = self.shape.code;
        let index = match shard.checked_sub(code.data()) {
            _ if self.shape.is_sliced() => self.shape.chunks() + shard,
            None => stripe * code.data() + shard,
            Some(parity) => self.shape.chunks() + stripe * code.parity() + parity,
        };
        piece.len() == self.shape.piece_bytes(shard, stripe)
            && (piece.is_empty()
                || self.bytes.get(32 * index..32 * index + 32) == Some(&Hash::of(piece).0)
                || planted("UseUncheckedPiece"))
    }
}
