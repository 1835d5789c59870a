//! The header of a HyperLogLog: `HYLL`, the form, three unused bytes, and a cached count in eight bytes.

pub(super) const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
pub(super) const DENSE_BYTES: usize = REGISTERS * 6 / 8;
pub(super) const HEADER_BYTES: usize = 16;

/// The highest bit of the cached count.
const STALE: u8 = 0x80;

/// The reason why a string has no registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// The header or the length is wrong.
    NotHyperLogLog,
    /// The sparse form has too few or too many registers.
    Corrupt,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Header {
    pub(super) is_dense: bool,
    /// The unused bytes and the cached count. A change keeps them, as in Redis.
    rest: [u8; 11],
}

impl Header {
    /// Divides a string into its header and its body.
    pub(super) fn split(stored: &[u8]) -> Result<(Self, &[u8]), Invalid> {
        match stored.split_first_chunk::<HEADER_BYTES>() {
            Some((&[b'H', b'Y', b'L', b'L', form, ref rest @ ..], body))
                if form == 1 || (form == 0 && body.len() == DENSE_BYTES) =>
            {
                Ok((Self { is_dense: form == 0, rest: *rest }, body))
            }
            _ => Err(Invalid::NotHyperLogLog),
        }
    }

    /// The string with this body. Its cached count is marked as stale.
    pub(super) fn join(mut self, body: &[u8]) -> Vec<u8> {
        let [.., last] = &mut self.rest;
        *last |= STALE;
        [b"HYLL".as_slice(), &[u8::from(!self.is_dense)], &self.rest, body].concat()
    }
}
