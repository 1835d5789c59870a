//! Turns the bytes of an extent into its shards, while they arrive.
//!
//! Each byte is copied once, into the buffer of its shard. A stripe is hashed and encoded at its end, while the processor's cache has it.

use bytes::Bytes;
use reed_solomon_simd::ReedSolomonEncoder;

use crate::erasure::code::Code;
use crate::erasure::hash::Hash;
use crate::erasure::shape::{PIECE_BYTES, Shape, padded};
use crate::erasure::table::Table;

const VALID: &str = "the code is small, and its pieces have one even size";

/// The encoder of one extent.
pub struct Encoder {
    shape: Shape,
    /// The stripes of one batch.
    batch_stripes: usize,
    /// The bytes of each shard since the last batch.
    shards: Vec<Vec<u8>>,
    chunk_hashes: Vec<u8>,
    parity_hashes: Vec<u8>,
    library: Option<ReedSolomonEncoder>,
}

impl Encoder {
    /// An encoder that hands out `batch_stripes` stripes at a time.
    #[must_use]
    pub fn new(code: Code, batch_stripes: usize) -> Self {
        let (shards, chunk_hashes, parity_hashes) = (vec![Vec::new(); code.shards()], Vec::new(), Vec::new());
        Self {
            shape: Shape { code, bytes: 0 },
            batch_stripes,
            shards,
            chunk_hashes,
            parity_hashes,
            library: None,
        }
    }

    /// The bytes of the extent so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.shape.bytes
    }

    /// Takes bytes from the front of `bytes`, until a batch is full. Returns the next bytes of each shard then.
    pub fn push(&mut self, bytes: &mut &[u8]) -> Option<Vec<Bytes>> {
        let stripe_bytes = self.shape.code.data() * PIECE_BYTES;
        while !bytes.is_empty() {
            let at = self.shape.bytes as usize;
            let (now, later) = bytes.split_at(bytes.len().min(PIECE_BYTES - at % PIECE_BYTES));
            let shard = self.shards.get_mut(at % stripe_bytes / PIECE_BYTES)?;
            shard.extend_from_slice(now);
            (*bytes, self.shape.bytes) = (later, self.shape.bytes + now.len() as u64);
            if (at + now.len()).is_multiple_of(stripe_bytes) {
                self.end_stripe();
                if self.shape.stripes().is_multiple_of(self.batch_stripes) {
                    let empty = || Vec::with_capacity(self.batch_stripes * PIECE_BYTES);
                    let batch = self.shards.iter_mut().map(|shard| std::mem::replace(shard, empty()).into());
                    return Some(batch.collect());
                }
            }
        }
        None
    }

    /// Ends the extent. Returns the rest of each shard, which ends with the table.
    #[must_use]
    pub fn finish(mut self) -> (Vec<Bytes>, Table) {
        if !(self.shape.bytes as usize).is_multiple_of(self.shape.code.data() * PIECE_BYTES) {
            if self.shape.is_sliced() {
                self.slice();
            }
            self.end_stripe();
        }
        let table =
            Table { shape: self.shape, bytes: [self.chunk_hashes, self.parity_hashes].concat().into() };
        self.shards.iter_mut().for_each(|shard| shard.extend_from_slice(&table.bytes));
        (self.shards.into_iter().map(Bytes::from).collect(), table)
    }

    /// Replaces the chunks of the only stripe by slices.
    fn slice(&mut self) {
        let extent = self.shards.concat();
        self.chunk_hashes.extend(extent.chunks(PIECE_BYTES).flat_map(|chunk| Hash::of(chunk).0));
        let mut slices = extent.chunks(self.shape.piece_bytes(0, 0));
        for shard in &mut self.shards {
            *shard = slices.next().unwrap_or_default().to_vec();
        }
    }

    fn end_stripe(&mut self) {
        let (shape, stripe) = (self.shape, self.shape.stripes() - 1);
        let (data, parity) = self.shards.split_at_mut(shape.code.data());
        let last = |(shard, bytes): (usize, &'_ Vec<u8>)| bytes.len() - shape.piece_bytes(shard, stripe);
        let chunks: Vec<&[u8]> =
            data.iter().enumerate().map(|(shard, bytes)| bytes.split_at(last((shard, bytes))).1).collect();
        let hashes = chunks
            .iter()
            .filter(|chunk| shape.is_sliced() || !chunk.is_empty())
            .map(|chunk| Hash::of(chunk).0);
        let before = self.chunk_hashes.len();
        self.chunk_hashes.extend(hashes.flatten());
        if let [only] = chunks.as_slice() {
            for copy in parity {
                copy.extend_from_slice(only);
                self.parity_hashes.extend_from_slice(self.chunk_hashes.split_at(before).1);
            }
            return;
        }
        let width = shape.piece_bytes(chunks.len(), stripe);
        let library = self
            .library
            .get_or_insert_with(|| ReedSolomonEncoder::new(chunks.len(), parity.len(), width).expect(VALID));
        if width != PIECE_BYTES {
            library.reset(chunks.len(), parity.len(), width).expect(VALID);
        }
        chunks.iter().for_each(|chunk| library.add_original_shard(padded(chunk, width)).expect(VALID));
        for (piece, shard) in library.encode().expect(VALID).recovery_iter().zip(parity) {
            shard.extend_from_slice(piece);
            self.parity_hashes.extend(Hash::of(piece).0);
        }
    }
}
