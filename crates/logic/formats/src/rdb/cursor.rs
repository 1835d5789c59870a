//! Takes bytes and integers from the front of untrusted data.

use super::value::Invalid;

/// The unread data. If it is too short, each method returns `Invalid::Value`.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'d>(pub(super) &'d [u8]);

impl<'d> Cursor<'d> {
    pub(super) fn take(&mut self, length: usize) -> Result<&'d [u8], Invalid> {
        self.0.split_off(..length).ok_or(Invalid::Value)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Invalid> {
        self.take(N)?.try_into().map_err(|_| Invalid::Value)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Invalid> {
        self.array().map(u8::from_le_bytes)
    }

    /// A little-endian integer of one to eight bytes.
    pub(super) fn unsigned(&mut self, bytes: usize) -> Result<u64, Invalid> {
        Ok(self.take(bytes)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A little-endian integer of one to eight bytes, with a sign.
    pub(super) fn signed(&mut self, bytes: usize) -> Result<i64, Invalid> {
        let unused = 64 - 8 * bytes;
        Ok((self.unsigned(bytes)? << unused) as i64 >> unused)
    }
}
