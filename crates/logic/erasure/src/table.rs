//! The hashes of all pieces of an extent: first those of the chunks, then those of the parity, stripe by stripe.
//!
//! The code finds no damage by itself. Each shard ends with this table, and the record of the extent has the hashes of its two halves.

use bytes::Bytes;
use slipring_model::Mutant;

use crate::hash::{Content, Hash};
use crate::shape::Shape;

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

    /// Whether a piece is the right one.
    #[must_use]
    pub fn has(&self, shard: usize, stripe: usize, piece: &[u8]) -> bool {
        let code = self.shape.code;
        let index = match shard.checked_sub(code.data()) {
            None => stripe * code.data() + shard,
            Some(parity) => self.shape.chunks() + stripe * code.parity() + parity,
        };
        piece.len() == self.shape.piece_bytes(shard, stripe)
            && (piece.is_empty()
                || self.bytes.get(32 * index..32 * index + 32) == Some(&Hash::of(piece).0)
                || Mutant::UseUncheckedPiece.is_planted())
    }
}
