//! The memory that one value may still take.
//!
//! A short payload can describe a huge value, through compression or through the shared field names of a stream.

use super::value::Invalid;

/// The cost of an element besides its bytes.
pub(super) const ELEMENT_BYTES: usize = 64;

pub(super) struct Budget {
    bytes_left: usize,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_left: bytes_max }
    }

    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), Invalid> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Invalid::TooLarge)?;
        Ok(())
    }
}
