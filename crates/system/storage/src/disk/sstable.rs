//! Tables: immutable files of sorted records in the format of the library `lsm-tree`, each with an optional value file.
//!
//! Invariant: the files of a table that no manifest names are removed when its last user drops it. That covers both the
//! inputs of a finished compaction and the output of a failed one.

use std::io;
use std::iter;
use std::ops::{Bound, Deref};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_tree::table::{Block, DataBlock, Writer};
use lsm_tree::{
    Cache, Checksum, CompressionType, DescriptorTable, InternalValue, Result, SeqNo, Slice, Table, ValueType,
};

use super::values::{LARGE_VALUE_BYTES, ValuePointer, ValueWriter};
use crate::fields::Fields;
use crate::open_files::{patiently, tables_of_process};
use crate::private::restrict;
use crate::{Error, lsm_files};

/// The extension of a value file. Its stem is the number of its table.
pub const VALUES: &str = "values";
/// Stands for a record that cannot be read. It has no valid checksum, so it counts as damaged.
pub(super) const DAMAGED: &[u8] = &[0];
/// The library ends a block of records at this size.
const BLOCK_BYTES: u64 = 4096;
/// A block of the index has room for at least this many keys. The last key of each stays in memory while the table is open.
const INDEX_BLOCK_KEYS_MIN: usize = 16;
/// The bytes that a record takes in a table besides its key and its value, at most.
const RECORD_OVERHEAD_BYTES: u64 = 16;

/// Entries in the order of their keys. A table of an earlier release may repeat a key; the newest entry comes first.
pub(super) type Entries<'t> = Box<dyn Iterator<Item = Result<Entry<'t>>> + 't>;

/// The folder of all tables, and the caches that they share.
pub(super) struct TableFolder {
    pub(super) path: PathBuf,
    block_cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    next_id: AtomicU64,
}

/// The two files of a table.
struct Files {
    table: PathBuf,
    values: PathBuf,
    is_in_manifest: AtomicBool,
}

/// A table, from the key `first` on. Compactions have moved the earlier records elsewhere.
#[derive(Clone)]
pub(super) struct Sstable {
    pub(super) first: Slice,
    pub(super) blocks: Table,
    /// The length of the value file; 0 if there is none.
    pub(super) value_file_bytes: u64,
    uncompressed_bytes: u64,
    files: Arc<Files>,
}

/// A value or a tombstone in a table.
pub(super) struct Entry<'t> {
    pub(super) stored: InternalValue,
    pub(super) table: &'t Sstable,
}

/// The bytes of a record with its checksum.
pub(super) enum Value {
    InBlock(Slice),
    Owned(Vec<u8>),
}

/// A new table. Keys must ascend.
pub(super) struct TableWriter<'f> {
    folder: &'f TableFolder,
    /// Absent only while a setting changes, which consumes it.
    blocks: Option<Writer>,
    index_block_bytes: u32,
    values: Option<ValueWriter>,
    files: Files,
    /// The sum of [`Entry::bytes`] so far.
    pub(super) bytes: u64,
}

impl TableFolder {
    pub(super) fn new(path: PathBuf, block_cache_bytes: u64) -> Self {
        Self {
            path,
            block_cache: Arc::new(Cache::with_capacity_bytes(block_cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new(tables_of_process())),
            next_id: AtomicU64::new(0),
        }
    }

    /// Opens a table that the manifest names.
    pub(super) fn open(&self, id: u64, value_file_bytes: u64) -> Result<Sstable> {
        self.next_id.fetch_max(id + 1, Ordering::Relaxed);
        self.load(self.files(id, true), value_file_bytes)
    }

    pub(super) fn create(&self, compression: CompressionType) -> Result<TableWriter<'_>> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let files = self.files(id, false);
        // The whole filter or index of a table is too large for the block cache, so each lookup would read it again.
        let blocks = Writer::new(files.table.clone(), id, 0)?
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_data_block_compression(compression);
        restrict(&files.table);
        Ok(TableWriter {
            folder: self,
            blocks: Some(blocks),
            index_block_bytes: 0,
            values: None,
            files,
            bytes: 0,
        })
    }

    fn files(&self, id: u64, is_in_manifest: bool) -> Files {
        let table = self.path.join(id.to_string());
        Files { values: table.with_extension(VALUES), table, is_in_manifest: is_in_manifest.into() }
    }

    fn load(&self, files: Files, value_file_bytes: u64) -> Result<Sstable> {
        let blocks = open_blocks(&files.table, &self.block_cache, Some(&self.descriptors))?;
        let file = std::fs::File::open(&files.table)?;
        let properties = Block::from_file(&file, blocks.regions.metadata, CompressionType::None)?;
        let size = DataBlock::new(properties).point_read(b"user_data_size", SeqNo::MAX);
        let size = size.and_then(|size| Fields(&size.value).u64());
        Ok(Sstable {
            first: blocks.metadata.key_range.min().clone(),
            uncompressed_bytes: size.unwrap_or(0).max(blocks.metadata.file_size),
            blocks,
            value_file_bytes,
            files: Arc::new(files),
        })
    }
}

fn open_blocks(path: &Path, cache: &Arc<Cache>, descriptors: Option<&Arc<DescriptorTable>>) -> Result<Table> {
    lsm_files::check_table(path)?;
    // The order of runs decides which record is newer, so sequence numbers are unused. Each block has its own checksum.
    let unused = Checksum::from_raw(0);
    Table::recover(path.to_owned(), unused, 0, 0, Arc::clone(cache), descriptors.cloned(), false, false)
}

impl Drop for Files {
    fn drop(&mut self) {
        if !*self.is_in_manifest.get_mut() {
            // The next start removes a file that remains.
            let _ = std::fs::remove_file(&self.table);
            let _ = std::fs::remove_file(&self.values);
        }
    }
}

impl Sstable {
    pub(super) fn id(&self) -> u64 {
        self.blocks.id()
    }

    pub(super) fn last(&self) -> &Slice {
        self.blocks.metadata.key_range.max()
    }

    /// Whether the file begins with records that no longer count.
    pub(super) fn is_trimmed(&self) -> bool {
        self.first != *self.blocks.metadata.key_range.min()
    }

    pub(super) fn compression(&self) -> CompressionType {
        self.blocks.metadata.data_block_compression
    }

    /// The bytes of both files.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.blocks.regions.metadata.offset().0 + self.value_file_bytes
    }

    /// The bytes that a compaction processes: uncompressed blocks, indexes, and the value file as it is.
    pub(super) fn bytes(&self) -> u64 {
        self.disk_bytes() + self.uncompressed_bytes - self.blocks.metadata.file_size
    }

    pub(super) fn set_in_manifest(&self, is_in_manifest: bool) {
        self.files.is_in_manifest.store(is_in_manifest, Ordering::Release);
        // Only then does the library close its cached descriptor, which would keep the space of the file.
        self.blocks.is_deleted.store(!is_in_manifest, Ordering::Release);
    }

    /// Looks up a key within `first..=last`. `hash` is its hash for Bloom filters.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> Result<Option<Entry<'_>>> {
        Ok(self.blocks.get(key, SeqNo::MAX, hash)?.map(|stored| Entry { stored, table: self }))
    }

    /// The entries from `start` on.
    pub(super) fn range(&self, start: &Slice, end: Bound<Slice>) -> Entries<'_> {
        let start = Bound::Included(start.max(&self.first).clone());
        Box::new(self.blocks.range((start, end)).map(|stored| Ok(Entry { stored: stored?, table: self })))
    }

    /// All entries. Reads them from the file, and leaves the block cache as it is.
    pub(super) fn read_all(&self) -> Entries<'_> {
        match open_blocks(&self.files.table, &Arc::new(Cache::with_capacity_bytes(0)), None) {
            Ok(blocks) => {
                let all = blocks.range(self.first.clone()..);
                Box::new(all.map(|stored| Ok(Entry { stored: stored?, table: self })))
            }
            Err(error) => Box::new(iter::once(Err(error))),
        }
    }
}

impl Entry<'_> {
    pub(super) fn key(&self) -> &Slice {
        &self.stored.key.user_key
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.stored.is_tombstone()
    }

    /// The place of the value, if it is in the value file.
    pub(super) fn pointer(&self) -> Option<ValuePointer> {
        match self.stored.key.value_type {
            ValueType::Indirection => ValuePointer::decode(&self.stored.value),
            _ => None,
        }
    }

    /// The most bytes that the entry takes in a new table.
    pub(super) fn bytes(&self) -> u64 {
        block_bytes(&self.stored) + self.pointer().map_or(0, |pointer| pointer.disk_bytes)
    }

    /// Reads the value. Damage in a value file affects only this record, which then has a wrong checksum.
    pub(super) fn into_value(self) -> Result<Value> {
        let Some(pointer) = self.pointer() else { return Ok(Value::InBlock(self.stored.value)) };
        let value = unless_damaged(patiently(|| pointer.read(&self.table.files.values)))?;
        Ok(Value::Owned(value.unwrap_or_else(|| DAMAGED.to_vec())))
    }
}

/// The bytes of a record in an uncompressed block, with its share of the indexes.
fn block_bytes(record: &InternalValue) -> u64 {
    let key = record.key.user_key.len() as u64;
    let bytes = key + record.value.len() as u64 + RECORD_OVERHEAD_BYTES;
    bytes + index_bytes(key, bytes)
}

/// An upper bound for the share of a record in the indexes of a table. With a long key, it is twice as large as the record.
pub(super) fn index_bytes(key_bytes: u64, record_bytes: u64) -> u64 {
    // An index repeats the last key of each block, and has an index of its own.
    let index = key_bytes * record_bytes.min(BLOCK_BYTES) / BLOCK_BYTES;
    index + key_bytes * index.min(BLOCK_BYTES) / BLOCK_BYTES
}

impl Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::InBlock(bytes) => bytes,
            Self::Owned(bytes) => bytes,
        }
    }
}

impl TableWriter<'_> {
    /// Adds a record with its checksum. An empty one is a tombstone.
    pub(super) fn add(&mut self, key: &[u8], record: &[u8]) -> Result<()> {
        if record.is_empty() {
            self.push(InternalValue::new_tombstone(key, 0))
        } else if record.len() >= LARGE_VALUE_BYTES {
            let pointer = self.value_file()?.append(record)?;
            self.push_pointer(key, pointer)
        } else {
            self.push(InternalValue::from_components(key, record, 0, ValueType::Value))
        }
    }

    /// Adds an entry of another table.
    pub(super) fn copy(&mut self, mut entry: Entry<'_>) -> Result<()> {
        if let Some(pointer) = entry.pointer() {
            let pointer = self.value_file()?.copy(&entry.table.files.values, pointer)?;
            return self.push_pointer(entry.key(), pointer);
        }
        // Earlier releases stored large values in blocks.
        if entry.stored.value.len() >= LARGE_VALUE_BYTES {
            return self.add(entry.key(), &entry.stored.value);
        }
        entry.stored.key.seqno = 0;
        self.push(entry.stored)
    }

    /// Syncs the files and their names. Returns `None` if the table is empty.
    pub(super) fn finish(self) -> Result<Option<Sstable>> {
        let value_file_bytes = self.values.map_or(Ok(0), ValueWriter::finish)?;
        let blocks = self.blocks.expect("no setting is being changed");
        blocks.finish()?.map(|_| self.folder.load(self.files, value_file_bytes)).transpose()
    }

    fn push(&mut self, record: InternalValue) -> Result<()> {
        self.bytes += block_bytes(&record);
        let index_block_bytes =
            (INDEX_BLOCK_KEYS_MIN * record.key.user_key.len()).max(BLOCK_BYTES as usize) as u32;
        if index_block_bytes != self.index_block_bytes {
            self.index_block_bytes = index_block_bytes;
            self.blocks = self.blocks.take().map(|blocks| blocks.use_meta_partition_size(index_block_bytes));
        }
        self.blocks.as_mut().expect("no setting is being changed").write(record)
    }

    fn push_pointer(&mut self, key: &[u8], pointer: ValuePointer) -> Result<()> {
        self.bytes += pointer.disk_bytes;
        self.push(InternalValue::from_components(key, pointer.encode(), 0, ValueType::Indirection))
    }

    fn value_file(&mut self) -> io::Result<&mut ValueWriter> {
        let file = self.values.take().map_or_else(|| ValueWriter::create(&self.files.values), Ok)?;
        Ok(self.values.insert(file))
    }
}

/// Converts an error of `lsm-tree` about a file.
#[must_use]
pub fn failure(place: &Path, error: &lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(error) => Error::io(place, error),
        other => Error::Damaged { place: place.display().to_string(), detail: other.to_string() },
    }
}

/// The result of a read, or `None` if it has met damage.
pub(super) fn unless_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if matches!(failure(Path::new(""), &error), Error::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}
