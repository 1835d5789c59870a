//! The open embedded store, and the checks before each opening.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fjall::{AbstractTree, AnyTree, Database, Keyspace, KeyspaceCreateOptions};
use lsm_tree::config::{
    BloomConstructionPolicy as Bloom, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy,
    RestartIntervalPolicy,
};
use lsm_tree::{Cache, CompressionType, Config, DescriptorTable, SeqNo, SequenceNumberCounter};
use slipring_model::Position;

use super::record::{record_key, unseal};
use super::sealed::Intake;
use super::snapshot::Snapshot;
use super::tables::piece_of;
use crate::files::sync_folders;
use crate::lock::Lock;
use crate::mark::Mark;
use crate::open_files::tables_of_process;
use crate::private::restrict;
use crate::seal::Seal;
use crate::{Error, MemoryEngine, RecordKey, journal, manifest};

pub(super) const RECORDS: &str = "records";
const LOCK: &str = "lock";
/// The key of the number of the last batch. Shorter than any record's key, so it comes first.
pub(super) const COUNT_KEY: &[u8] = &[0];

/// The length of the file that names the version of the store's format.
const VERSION_BYTES: u64 = 4;

/// The tree of the records. The store closes when this is dropped.
pub(super) struct Store {
    pub(super) tree: AnyTree,
    _lock: Lock,
    seal: Option<Arc<Seal>>,
}

impl Store {
    /// Whether `dir` contains a store.
    pub(super) fn is_in(dir: &Path) -> Result<bool, Error> {
        let store = dir.join(RECORDS);
        store.try_exists().map_err(|error| Error::io(&store, &error))
    }

    /// Opens the store in `dir` with a cache of blocks, and creates it if there is none. Also returns the number of the last
    /// batch in it.
    pub(super) fn open(
        dir: &Path,
        mark: &Mark,
        seal: Option<&Arc<Seal>>,
        cache_bytes: u64,
    ) -> Result<(Self, u64), Error> {
        let (database, records) = open_keyspace(dir, mark, 0)?;
        let (stored, next) = (last_batch(dir, &records)?, database.seqno());
        let folder = records.tree.tree_config().path.clone();
        // A keyspace keeps the options of its creation for good, so the store opens the tree of the keyspace by itself.
        drop((records, database));
        let lock = lock(dir)?;
        let tree =
            tree_config(&folder, next, cache_bytes).open().map_err(|error| failure(dir, error.into()))?;
        Ok((Self { tree, _lock: lock, seal: seal.cloned() }, stored))
    }

    /// The present content. May wait for the disk.
    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(Snapshot::of(&self.tree, self.seal.as_ref()))
    }

    /// Takes over all records of a table, the last of which came with the batch `last`. Passes each key and record to `seen`.
    /// Returns `false` if it has stopped early because of `is_over`. It has taken nothing then.
    pub(super) fn take(
        &self,
        table: &MemoryEngine,
        last: u64,
        is_over: &AtomicBool,
        seen: &mut dyn FnMut(RecordKey<'_>, Option<&[u8]>),
    ) -> Result<bool, fjall::Error> {
        let mut ingestion = self.tree.ingestion()?;
        ingestion.write(COUNT_KEY, last.to_be_bytes())?;
        let mut write = |key: &[u8], record: &[u8]| match record.is_empty() {
            true => Ok(ingestion.write_tombstone(key)?),
            false => Ok(ingestion.write(key, record)?),
        };
        let mut intake = Intake::new(self.seal.as_deref());
        let mut buckets = table.buckets();
        buckets.sort_unstable();
        for bucket in buckets {
            let (mut after, mut has_more) = (Vec::new(), true);
            while has_more {
                let place = record_key(&after).map(|at| (at.position, at.key));
                let piece = piece_of(table, bucket, &(Position(0)..=Position(u64::MAX)), place);
                for (key, record) in &piece.records {
                    if is_over.load(Ordering::Relaxed) {
                        return Ok(false);
                    }
                    seen(record_key(key).expect("a table has whole keys"), unseal(record));
                    intake.add(key, record, &mut write)?;
                }
                has_more = piece.has_more;
                after = piece.records.into_iter().next_back().map_or(Vec::new(), |(key, _)| key);
            }
        }
        intake.finish(&mut write)?;
        ingestion.finish()?;
        Ok(true)
    }

    /// Runs a change of the tables. If it fails, removes the files that it has begun, because they may fill the disk.
    pub(super) fn change<R>(
        &self,
        change: impl FnOnce() -> Result<R, fjall::Error>,
    ) -> Result<R, fjall::Error> {
        let tree = &self.tree;
        let (folder, first, version) =
            (&tree.tree_config().path, tree.next_table_id(), tree.current_version().id());
        let changed = change().inspect_err(|_| manifest::remove_unnamed(folder, first..tree.next_table_id()));
        if tree.current_version().id() != version {
            restrict(folder);
        }
        changed
    }

    /// Drops the store's earlier lists of tables. Otherwise they keep the files of merged tables until the next two flushes.
    /// Readers do not need them: each has a snapshot with a list of its own.
    pub(super) fn forget_merged(&self) -> Result<(), fjall::Error> {
        let tree = &self.tree;
        Ok(tree.get_version_history_lock().maintenance(&tree.tree_config().path, SeqNo::MAX)?)
    }

    /// The bytes of all tables, and the number of their records with overwritten and removed ones.
    pub(super) fn size(&self) -> (u64, u64) {
        (self.tree.disk_space(), self.tree.approximate_len() as u64)
    }
}

/// Opens the keyspace that has the records, and creates it if there is none. Only format 0 has records in its journal.
pub(super) fn open_keyspace(
    dir: &Path,
    mark: &Mark,
    cache_bytes: u64,
) -> Result<(Database, Keyspace), Error> {
    let path = dir.join(RECORDS);
    if path.try_exists().map_err(|error| Error::io(&path, &error))? {
        // The store treats the files that it finds as durable, and removes those that they replace. After
        // a crash, some names may not be on disk yet.
        sync_folders(dir)?;
        inspect(&path, mark)?;
    }
    let failed = |error: fjall::Error| failure(dir, error);
    let database = Database::builder(&path)
        // A thread of the store would merge tables without a look at the free space.
        .worker_threads_unchecked(0)
        .cache_size(cache_bytes)
        .max_cached_files(Some(tables_of_process()))
        .open()
        .map_err(failed)?;
    let records = database.keyspace("records", KeyspaceCreateOptions::default).map_err(failed)?;
    restrict(dir);
    // The store does not sync the names of its own folders.
    sync_folders(dir)?;
    Ok((database, records))
}

/// The number of the last batch in a keyspace.
pub(super) fn last_batch(dir: &Path, records: &Keyspace) -> Result<u64, Error> {
    let stored = records.get(COUNT_KEY).map_err(|error| failure(dir, error))?;
    Ok(stored.and_then(|bytes| Some(u64::from_be_bytes(bytes.as_ref().try_into().ok()?))).unwrap_or(0))
}

/// Takes the lock that an open keyspace has.
fn lock(dir: &Path) -> Result<Lock, Error> {
    let path = dir.join(RECORDS).join(LOCK);
    let file = File::open(&path).map_err(|error| Error::io(&path, &error))?;
    Lock::take(file).map_err(|error| match error {
        TryLockError::WouldBlock => failure(dir, fjall::Error::Locked),
        TryLockError::Error(error) => Error::io(&path, &error),
    })
}

/// The options for new tables. Each table describes its own form, so they may change between releases.
fn tree_config(folder: &Path, next: SeqNo, cache_bytes: u64) -> Config {
    let bloom = FilterPolicyEntry::Bloom;
    let filters = [bloom(Bloom::FalsePositiveRate(0.0001)), bloom(Bloom::BitsPerKey(10.0))];
    let [none, lz4] = [CompressionType::None, CompressionType::Lz4];
    Config::new(folder, SequenceNumberCounter::new(next), SequenceNumberCounter::new(next))
        .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
        .use_descriptor_table(Some(Arc::new(DescriptorTable::new(tables_of_process()))))
        .data_block_compression_policy(CompressionPolicy::new([none, none, lz4]))
        .data_block_restart_interval_policy(RestartIntervalPolicy::new([10, 16]))
        .filter_policy(FilterPolicy::new(filters))
        // The whole filter or index of a table is too large for the cache of blocks, so each lookup would read it again.
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
}

/// Checks the store's files before the store reads them.
fn inspect(store: &Path, mark: &Mark) -> Result<(), Error> {
    let failed = |error: io::Error| Error::io(store, &error);
    // The last file that the creation of a store writes. The store never syncs it again.
    let version = store.join("version");
    let length = match version.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        metadata => Some(metadata.map_err(failed)?.len()),
    };
    // A shorter file shows that the creation was interrupted, unless the store had records since.
    if length.is_some_and(|length| length >= VERSION_BYTES || mark.floor() > 0) {
        File::open(&version).and_then(|file| file.sync_all()).map_err(failed)?;
        // The file is empty, and the store does not open without it.
        File::options().create(true).append(true).open(store.join(LOCK)).map_err(failed)?;
        manifest::inspect(store, mark.floor() > 0)?;
        return journal::inspect(store, !mark.is_of_this_boot());
    }
    if mark.floor() > 0 {
        return Err(Error::Damaged { place: version.display().to_string(), detail: "it is gone".to_owned() });
    }
    // The process died during the creation of the store, so the store has no records.
    std::fs::remove_dir_all(store).map_err(failed)
}

/// Converts an error of the store.
pub(super) fn failure(dir: &Path, error: fjall::Error) -> Error {
    let place = dir.display().to_string();
    match error {
        fjall::Error::Io(error) => Error::io(dir, &error),
        fjall::Error::Storage(fjall::LsmError::Io(error)) => Error::io(dir, &error),
        fjall::Error::Locked => Error::InUse { place },
        fjall::Error::Poisoned => Error::Stopped(format!("an earlier write to {place} failed")),
        other => Error::Damaged { place, detail: other.to_string() },
    }
}
