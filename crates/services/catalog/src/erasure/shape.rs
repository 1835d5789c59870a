//! The sizes and places of the pieces of an extent, and the restoring of a stripe.
//!
//! Chunk `n` is in stripe `n / k` of shard `n % k`. Only the last stripe may have short or empty pieces. The code reads them as if they
//! ended in zeros.
//!
//! Parity is as large as the first piece of its stripe. So a compact code **slices** an extent of less than one stripe into `k` equal
//! pieces, which are not its chunks.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use reed_solomon_simd::ReedSolomonDecoder;

use crate::erasure::code::Code;

/// The size of a chunk, and of each piece of a full stripe.
pub const PIECE_BYTES: usize = 64 * 1024;
/// The most bytes of an extent, which is the unit of placement and repair.
pub const EXTENT_BYTES: u64 = 64 * 1024 * 1024;
/// The library keeps the parity of such multiples the same in all its versions.
pub(crate) const BLOCK_BYTES: usize = 64;

/// The size and the code of an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The code.
    pub code: Code,
    /// The bytes of the extent.
    pub bytes: u64,
}

impl Shape {
    /// The number of chunks.
    #[must_use]
    pub fn chunks(self) -> usize {
        self.bytes.div_ceil(PIECE_BYTES as u64) as usize
    }

    /// The number of stripes.
    #[must_use]
    pub fn stripes(self) -> usize {
        self.chunks().div_ceil(self.code.data())
    }

    /// Whether the data pieces are equal slices of the extent, and not its chunks.
    #[must_use]
    pub fn is_sliced(self) -> bool {
        let data = self.code.data();
        self.code.is_compact() && data > 1 && self.bytes < (data * PIECE_BYTES) as u64
    }

    /// The size of a piece. It may be zero.
    #[must_use]
    pub fn piece_bytes(self, shard: usize, stripe: usize) -> usize {
        let data = self.code.data();
        let bytes = self.bytes as usize;
        let width = if self.is_sliced() { bytes.div_ceil(data) } else { PIECE_BYTES };
        let piece = |column: usize| bytes.saturating_sub((stripe * data + column) * width).min(width);
        match shard {
            _ if shard < data => piece(shard),
            _ if data == 1 => piece(0),
            _ => piece(0).next_multiple_of(BLOCK_BYTES),
        }
    }

    /// The place of some pieces in the file of their shard.
    #[must_use]
    pub fn place(self, shard: usize, stripes: Range<usize>) -> Range<u64> {
        let end = self.table_place(shard).start;
        let offset = |stripe: usize| ((stripe * PIECE_BYTES) as u64).min(end);
        offset(stripes.start)..offset(stripes.end)
    }

    /// The place of the table, which ends the file of a shard.
    #[must_use]
    pub fn table_place(self, shard: usize) -> Range<u64> {
        let last = self.stripes().saturating_sub(1);
        let start = (last * PIECE_BYTES + self.piece_bytes(shard, last)) as u64;
        let slices = if self.is_sliced() { self.code.data() } else { 0 };
        start..start + 32 * (self.chunks() + slices + self.stripes() * self.code.parity()) as u64
    }

    /// Fills the gaps among the data pieces of a stripe, if enough of its pieces are there. The caller must check the results.
    pub fn restore(self, stripe: usize, pieces: &mut [Option<Bytes>]) {
        let data = self.code.data();
        if pieces.iter().flatten().count() < data || pieces.iter().take(data).all(Option::is_some) {
            return;
        }
        if data == 1 {
            let copy = pieces.iter().flatten().next().cloned();
            return pieces.fill(copy);
        }
        // The library refuses only pieces of a wrong size, and the gaps stay then.
        let _ = self.decode(stripe, pieces);
    }

    fn decode(self, stripe: usize, pieces: &mut [Option<Bytes>]) -> Result<(), reed_solomon_simd::Error> {
        let (data, width) = (self.code.data(), self.piece_bytes(self.code.data(), stripe));
        let mut decoder = ReedSolomonDecoder::new(data, self.code.parity(), width)?;
        for (shard, piece) in pieces.iter().enumerate() {
            match piece {
                Some(piece) if shard < data => decoder.add_original_shard(shard, padded(piece, width))?,
                Some(piece) => decoder.add_recovery_shard(shard - data, piece)?,
                None => {}
            }
        }
        let decoded = decoder.decode()?;
        for (shard, piece) in pieces.iter_mut().enumerate().take(data) {
            let restored =
                decoded.restored_original(shard).and_then(|all| all.get(..self.piece_bytes(shard, stripe)));
            *piece = piece.take().or(restored.map(Bytes::copy_from_slice));
        }
        Ok(())
    }
}

pub(crate) fn padded(piece: &[u8], width: usize) -> Cow<'_, [u8]> {
    if piece.len() >= width {
        return Cow::Borrowed(piece);
    }
    let mut long = piece.to_vec();
    long.resize(width, 0);
    Cow::Owned(long)
}
