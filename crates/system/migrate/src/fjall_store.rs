//! The store of formats 0 and 1, which is a keyspace of the library fjall.
//!
//! fjall checks and opens such a store, after this module has checked the parts that fjall would trust.

pub(crate) mod journal;
mod manifest;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use slipring_storage::Error;
use slipring_storage::raw::{
    KEYSPACES, LOCK, MANIFEST, Mark, RECORDS, TABLES, VALUES, VERSION, damaged, records_keyspace,
    sync_folders, table_failure, tables_of_process,
};

use crate::files::{exists, remove};
use manifest::{CURRENT, Manifest};

/// The key of the number of the last batch. It precedes the keys of all records.
pub(crate) const COUNT_KEY: &[u8] = &[0];
/// The length of the file that names the version of fjall's format.
const VERSION_BYTES: u64 = 4;

/// The tables of a store of format 1.
pub(crate) struct OldTables {
    /// The numbers of the tables in each run, the oldest run first.
    pub(crate) runs: Vec<Vec<u64>>,
    /// The number of the last batch that they contain.
    pub(crate) batches: u64,
}

/// Checks the store in `dir`, and lists its tables.
pub(crate) fn read(dir: &Path, mark: &Mark) -> Result<OldTables, Error> {
    remove_value_files(dir)?;
    let (_database, records) = open_keyspace(dir, mark, 0)?;
    let batches = batches_in(dir, &records)?;
    let keyspace = records_keyspace(&dir.join(RECORDS))?;
    let manifest =
        Manifest::read(&keyspace)?.ok_or_else(|| damaged(&keyspace.join(CURRENT), "it is gone"))?;
    Ok(OldTables { runs: manifest.runs, batches })
}

/// The number of the last batch in the keyspace of the records.
pub(crate) fn batches_in(dir: &Path, records: &Keyspace) -> Result<u64, Error> {
    let count = records.get(COUNT_KEY).map_err(|error| failure(dir, error))?;
    Ok(count.and_then(|bytes| bytes.first_chunk().copied()).map_or(0, u64::from_be_bytes))
}

/// Removes the journals, manifests and other keyspaces of fjall, if the store in `dir` has a manifest of format 2.
pub(crate) fn remove_leftovers(dir: &Path) -> Result<(), Error> {
    let store = dir.join(RECORDS);
    if !exists(&store.join(MANIFEST))? {
        return Ok(());
    }
    let keyspace = records_keyspace(&store)?;
    let tables = keyspace.join(TABLES);
    let mut found = [&keyspace, &store.join(KEYSPACES), &store].map(|folder| names_in(folder)).concat();
    found.retain(|path| !tables.starts_with(path) && !path.ends_with(MANIFEST) && !path.ends_with(LOCK));
    if !found.is_empty() {
        // After a crash, the name of the manifest may not be on disk yet.
        sync_folders(dir)?;
    }
    found.iter().try_for_each(|path| remove(path))
}

/// Removes the value files of a first flush in format 2 that has stored no manifest. fjall takes their names for damage.
fn remove_value_files(dir: &Path) -> Result<(), Error> {
    let keyspaces = names_in(&dir.join(RECORDS).join(KEYSPACES));
    let files = keyspaces.iter().flat_map(|keyspace| names_in(&keyspace.join(TABLES)));
    files
        .filter(|path| path.extension().is_some_and(|kind| kind == VALUES))
        .try_for_each(|path| remove(&path))
}

fn names_in(folder: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Opens the keyspace that has the records, and finishes an interrupted creation. Only format 0 has records in its journal.
pub(crate) fn open_keyspace(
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
    // The store does not sync the names of its own folders.
    sync_folders(dir)?;
    Ok((database, records))
}

/// Checks the store's files before the store reads them.
fn inspect(store: &Path, mark: &Mark) -> Result<(), Error> {
    let failed = |error: io::Error| Error::io(store, &error);
    // The last file that the creation of a store writes. The store never syncs it again.
    let version = store.join(VERSION);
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
        return journal::inspect(store);
    }
    if mark.floor() > 0 {
        return Err(Error::Damaged { place: version.display().to_string(), detail: "it is gone".to_owned() });
    }
    // The process died during the creation of the store, so the store has no records.
    std::fs::remove_dir_all(store).map_err(failed)
}

/// Converts an error of fjall.
pub(crate) fn failure(dir: &Path, error: fjall::Error) -> Error {
    let place = dir.display().to_string();
    match error {
        fjall::Error::Io(error) => Error::io(dir, &error),
        fjall::Error::Storage(error) => table_failure(dir, &error),
        fjall::Error::Locked => Error::InUse { place },
        other => Error::Damaged { place, detail: other.to_string() },
    }
}
