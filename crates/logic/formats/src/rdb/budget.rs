//! The memory that one value, or one piece of it, may still take.
//!
//! A short payload can describe a huge value, through compression or through the shared field names of a stream.

use super::value::Invalid;

/// The cost of an element besides its bytes.
pub(super) const ELEMENT_BYTES: usize = 64;

pub(super) struct Budget {
    bytes_max: usize,
    spent: usize,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, spent: 0 }
    }

    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), Invalid> {
        let spent = self.spent.checked_add(bytes).filter(|spent| *spent <= self.bytes_max);
        self.spent = spent.ok_or(Invalid::TooLarge)?;
        Ok(())
    }

    pub(super) fn spent(&self) -> usize {
        self.spent
    }

    /// The reader has passed on all that it had allocated.
    pub(super) fn reset(&mut self) {
        self.spent = 0;
    }
}
