//! Value files, which keep large values out of the blocks of a table.
//!
//! The table stores a pointer instead, so a read of a neighbouring key never loads the value. A value is a series of compressed
//! chunks with checksums. A compaction copies the chunks without decoding them.
//!
//! Invariant: a value file belongs to one table and is removed with it, so it needs no garbage collection of its own.
//! Source: separation of keys and values (Lu et al., FAST 2016).

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use lsm_tree::table::block::{Block, BlockType, Header};
use lsm_tree::{CompressionType, Result};

use crate::fields::Fields;

/// A value of at least this length is stored in a value file.
pub(super) const LARGE_VALUE_BYTES: usize = 32 * 1024;
/// The unit of compression and of copying.
const CHUNK_BYTES: usize = 128 * 1024;

/// The place of a value in its value file.
#[derive(Clone, Copy)]
pub(super) struct ValuePointer {
    offset: u64,
    pub(super) disk_bytes: u64,
    value_bytes: u64,
}

impl ValuePointer {
    pub(super) fn encode(self) -> Vec<u8> {
        [self.offset, self.disk_bytes, self.value_bytes].map(u64::to_le_bytes).concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        Some(Self { offset: fields.u64()?, disk_bytes: fields.u64()?, value_bytes: fields.u64()? })
    }

    /// Reads the value from the value file at `path`.
    pub(super) fn read(self, path: &Path) -> Result<Vec<u8>> {
        let mut chunks = BufReader::new(self.open(path)?);
        let length = self.value_bytes as usize;
        let mut value = Vec::with_capacity(length);
        while value.len() < length {
            value.extend_from_slice(&Block::from_reader(&mut chunks, CompressionType::Lz4)?.data);
        }
        Ok(value)
    }

    fn open(self, path: &Path) -> io::Result<impl Read> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(file.take(self.disk_bytes))
    }
}

/// A new value file.
pub(super) struct ValueWriter {
    file: BufWriter<File>,
    written_bytes: u64,
}

impl ValueWriter {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        Ok(Self { file: BufWriter::with_capacity(CHUNK_BYTES, file), written_bytes: 0 })
    }

    pub(super) fn append(&mut self, value: &[u8]) -> Result<ValuePointer> {
        let offset = self.written_bytes;
        for chunk in value.chunks(CHUNK_BYTES) {
            let header = Block::write_into(&mut self.file, chunk, BlockType::Data, CompressionType::Lz4)?;
            self.written_bytes += Header::serialized_len() as u64 + u64::from(header.data_length);
        }
        Ok(ValuePointer { offset, disk_bytes: self.written_bytes - offset, value_bytes: value.len() as u64 })
    }

    /// Appends a value of another value file. A damaged or truncated value stays damaged, and its next reader reports it.
    pub(super) fn copy(&mut self, source: &Path, pointer: ValuePointer) -> io::Result<ValuePointer> {
        let offset = self.written_bytes;
        let mut source = pointer.open(source)?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        while source.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            self.file.write_all(&chunk)?;
            self.written_bytes += chunk.len() as u64;
            chunk.clear();
        }
        Ok(ValuePointer { offset, disk_bytes: self.written_bytes - offset, ..pointer })
    }

    /// Syncs the file, and returns its length.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        self.file.flush()?;
        self.file.get_ref().sync_all()?;
        Ok(self.written_bytes)
    }
}
