//! The store of formats 0 and 1, which is a keyspace of the library fjall.
//!
//! fjall checks and opens such a store. The first commit of the tree replaces its manifest (`store.rs`).

use std::fs::File;
use std::io;
use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions};

use super::sstable;
use super::store::{LOCK, RECORDS, VERSION};
use crate::files::sync_folders;
use crate::mark::Mark;
use crate::open_files::tables_of_process;
use crate::private::restrict;
use crate::{Error, journal, lsm_files};

/// The length of the file that names the version of fjall's format.
const VERSION_BYTES: u64 = 4;

/// Opens the keyspace that has the records, and finishes an interrupted creation. Only format 0 has records in its journal.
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
        lsm_files::inspect(store, mark.floor() > 0)?;
        return journal::inspect(store, !mark.is_of_this_boot());
    }
    if mark.floor() > 0 {
        return Err(Error::Damaged { place: version.display().to_string(), detail: "it is gone".to_owned() });
    }
    // The process died during the creation of the store, so the store has no records.
    std::fs::remove_dir_all(store).map_err(failed)
}

/// Converts an error of fjall.
pub(super) fn failure(dir: &Path, error: fjall::Error) -> Error {
    let place = dir.display().to_string();
    match error {
        fjall::Error::Io(error) => Error::io(dir, &error),
        fjall::Error::Storage(error) => sstable::failure(dir, &error),
        fjall::Error::Locked => Error::InUse { place },
        other => Error::Damaged { place, detail: other.to_string() },
    }
}
