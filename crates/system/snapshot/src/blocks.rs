//! A temporary file of blocks. It has no name, so it vanishes with its process, and a small one stays in memory.
//!
//! A block takes a slot whose size is a power of two, and freed slots are used again. So the file follows the data, not its changes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};

use slipring_model::{Error, ErrorKind};
use slipring_security::Secret;
use tempfile::SpooledTempFile;

/// A file up to this size needs no folder.
const IN_MEMORY_BYTES: usize = 16 * 1024 * 1024;

pub(crate) struct Blocks {
    file: RefCell<SpooledTempFile>,
    end: u64,
    /// The offsets of the free slots, by their size.
    free: BTreeMap<usize, Vec<u64>>,
    /// Exists only in memory.
    secret: Option<Secret>,
}

/// The place of a block.
pub(crate) struct Slot {
    offset: u64,
    length: usize,
}

impl Blocks {
    pub(crate) fn new(secret: Option<Secret>) -> Self {
        let file = RefCell::new(tempfile::spooled_tempfile(IN_MEMORY_BYTES));
        Self { file, end: 0, free: BTreeMap::new(), secret }
    }

    pub(crate) fn read(&self, slot: &Slot) -> Result<Vec<u8>, Error> {
        let mut file = self.file.borrow_mut();
        let mut block = vec![0; slot.length];
        file.seek(SeekFrom::Start(slot.offset)).and_then(|_| file.read_exact(&mut block)).map_err(failure)?;
        match &self.secret {
            Some(secret) => secret.open(&block).ok_or_else(damaged),
            None => Ok(block),
        }
    }

    pub(crate) fn write(&mut self, block: &[u8]) -> Result<Slot, Error> {
        // With this cipher, a repeated nonce shows only that two blocks are equal.
        let sealed = self.secret.as_ref().map(|secret| secret.seal([0; _], block));
        let block = sealed.as_deref().unwrap_or(block);
        let size = block.len().next_power_of_two();
        let offset = self.free.get_mut(&size).and_then(Vec::pop).unwrap_or_else(|| {
            self.end += size as u64;
            self.end - size as u64
        });
        let file = self.file.get_mut();
        file.seek(SeekFrom::Start(offset)).and_then(|_| file.write_all(block)).map_err(failure)?;
        Ok(Slot { offset, length: block.len() })
    }

    pub(crate) fn free(&mut self, slot: Slot) {
        self.free.entry(slot.length.next_power_of_two()).or_default().push(slot.offset);
    }

    #[cfg(test)]
    pub(crate) fn bytes(&self) -> u64 {
        self.end
    }
}

pub(crate) fn damaged() -> Error {
    Error::new(ErrorKind::Corrupt, "a record of the snapshot is missing or damaged; take it again")
}

fn failure(error: io::Error) -> Error {
    let folder = std::env::temp_dir();
    let message = format!(
        "cannot keep a snapshot in {}: {error}; set TMPDIR to a folder with room for twice the data",
        folder.display()
    );
    Error::new(ErrorKind::Internal, message)
}
