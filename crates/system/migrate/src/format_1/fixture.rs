//! Writes the files of format 1. The end-to-end tests open the directories of real releases.

use std::path::{Path, PathBuf};

use fjall::{Database, KeyspaceCreateOptions};
use slipring_model::{BucketId, Position};
use slipring_storage::raw::{DATA, META, OWNER};
use slipring_storage::{MetaStore, RecordKey};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use crate::fjall_store::COUNT_KEY;

/// The number of a key, and its record. `None` removes the key.
pub(super) type Change = (u64, Option<Vec<u8>>);

pub(super) fn at(number: u64) -> RecordKey<'static> {
    RecordKey { bucket: BucketId(1), position: Position(number << 32), key: b"key" }
}

/// A data directory of format 1.
pub(super) struct OldDirectory {
    folder: TempDir,
    batches: u64,
}

impl OldDirectory {
    /// Writes one table for each of `flushes`. The changes of each must be sorted.
    pub(super) fn with_tables(flushes: &[Vec<Change>]) -> Self {
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder");
        let data = folder.path().join(DATA);
        std::fs::create_dir_all(data.join("log")).expect("made");
        std::fs::write(data.join(OWNER), b"one").expect("written");
        std::fs::write(folder.path().join("format"), b"1\n").expect("written");
        MetaStore::open(&folder.path().join(META))
            .expect("a store")
            .put(&[("identity", b"one")])
            .expect("written");

        let database = Database::builder(data.join("records")).worker_threads_unchecked(0).open();
        let database = database.expect("a store");
        let keyspace = database.keyspace("records", KeyspaceCreateOptions::default).expect("a keyspace");
        let mut batches = 0;
        for (flush, changes) in flushes.iter().enumerate() {
            batches += changes.len() as u64;
            let mut table = keyspace.start_ingestion().expect("a table");
            table.write(COUNT_KEY, batches.to_be_bytes()).expect("written");
            for change in changes {
                match stored(change) {
                    (key, record) if record.is_empty() => table.write_tombstone(key).expect("written"),
                    (key, record) => table.write(key, record).expect("written"),
                }
            }
            table.finish().expect("flushed");
            // The manifest then has runs on several levels.
            if flush == flushes.len() / 2 && flush > 0 {
                keyspace.major_compact().expect("compacted");
            }
        }
        let directory = Self { folder, batches };
        directory.write_mark(batches);
        directory
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn batches(&self) -> u64 {
        self.batches
    }

    /// Writes a file of the WAL with one batch for each change. The mark stays as it is.
    pub(super) fn log(&mut self, file: u64, changes: &[Change]) -> PathBuf {
        let mut frames = Vec::new();
        for (key, record) in changes.iter().map(stored) {
            self.batches += 1;
            let lengths =
                [&(key.len() as u16).to_le_bytes()[..], &(record.len() as u32).to_le_bytes()].concat();
            let body = [lengths, key, record].concat();
            let length = (body.len() as u32).to_le_bytes();
            let header = [&length[..], &self.batches.to_le_bytes(), &xxh3_64(&body).to_le_bytes()].concat();
            frames.extend([&header[..], &short_sum(&header), &body].concat());
        }
        let path = self.path().join(format!("data/log/{file:016}.log"));
        std::fs::write(&path, frames).expect("written");
        path
    }

    /// Writes a mark which says that the given number of batches were synced.
    pub(super) fn write_mark(&self, batches: u64) {
        // The generation, the batches that were written and synced, and the boot.
        let mut mark = [b"slipmrk2", [2, batches, batches, 1].map(u64::to_le_bytes).as_flattened()].concat();
        mark.extend(xxh3_64(&mark).to_le_bytes());
        mark.resize(8192, 0);
        std::fs::write(self.path().join("data/mark"), mark).expect("written");
    }
}

/// The key and the record in their stored form.
fn stored((number, record): &Change) -> (Vec<u8>, Vec<u8>) {
    let at = at(*number);
    let key = [&at.bucket.0.to_be_bytes()[..], &at.position.0.to_be_bytes(), at.key].concat();
    (key, record.as_ref().map_or_else(Vec::new, |record| [&short_sum(record)[..], record].concat()))
}

fn short_sum(bytes: &[u8]) -> [u8; 4] {
    (xxh3_64(bytes) as u32).to_le_bytes()
}
