//! Decoding of the fields in small files. No input makes it panic.

/// Numbers one after the other, little-endian; `None` when there are no more bytes.
pub struct Fields<'b>(pub &'b [u8]);

impl<'b> Fields<'b> {
    /// Bytes that follow their length.
    pub(crate) fn counted(&mut self) -> Option<&'b [u8]> {
        let length = self.u32()? as usize;
        self.0.split_off(..length)
    }

    /// The next bytes.
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    /// The next byte.
    pub fn u8(&mut self) -> Option<u8> {
        self.take().map(u8::from_le_bytes)
    }

    /// The next number of 4 bytes.
    pub fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    /// The next number of 8 bytes.
    pub fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    /// The next number of 16 bytes.
    pub fn u128(&mut self) -> Option<u128> {
        self.take().map(u128::from_le_bytes)
    }
}
