//! Recognizes the files of formats 0 and 1. Only `slipring-migrate` reads them.
//!
//! Invariant: the engine never opens a directory with such a file, because it would overlook its records.

use std::path::Path;

use crate::Error;
use crate::disk::{LOG, MANIFEST, RECORDS, SEALED_LOG};
use crate::files::DATA;
use crate::lsm_files::{KEYSPACES, records_keyspace};

/// The folder of the records in format 0, from the moment that their copy is whole until the migration ends.
pub const FORMAT_0_RECORDS: &str = "data-format-0";
/// The file that names the version of fjall's format.
pub const VERSION: &str = "version";
/// The tree in which fjall keeps its own names.
pub const NAMES_TREE: &str = "0";

/// Fails if a data directory has an old format, or an unfinished migration.
pub(crate) fn reject(directory: &Path) -> Result<(), Error> {
    if exists(&directory.join(FORMAT_0_RECORDS))? || has_old_files(&directory.join(DATA))? {
        return Err(not_migrated(directory));
    }
    Ok(())
}

/// The error for records that need a migration.
pub(crate) fn not_migrated(place: &Path) -> Error {
    let detail = "it has files of release 0.1.2 or earlier, and this program was built without their reader; build it with \
                  the feature `old-formats` of slipring-core; nothing was changed";
    Error::Io { place: place.display().to_string(), detail: detail.to_owned() }
}

/// Whether the records in `dir` have the store of fjall, or files of the WAL of format 1.
///
/// # Errors
/// [`Error::Io`].
pub fn has_old_files(dir: &Path) -> Result<bool, Error> {
    let files =
        [LOG, SEALED_LOG].into_iter().flat_map(|log| std::fs::read_dir(dir.join(log))).flatten().flatten();
    let has_old_wal =
        files.map(|file| file.path()).any(|path| path.extension().is_some_and(|kind| kind == "log"));
    Ok(has_old_store(dir)? || has_old_wal && exists(&dir.join(RECORDS))?)
}

/// Whether the records in `dir` have the store of fjall. A later store that has lost its manifest is none, but damaged.
///
/// # Errors
/// [`Error::Io`].
pub fn has_old_store(dir: &Path) -> Result<bool, Error> {
    let store = dir.join(RECORDS);
    if !exists(&store)? || exists(&store.join(MANIFEST))? {
        return Ok(false);
    }
    let has_fjall_files = exists(&store.join(VERSION))? || exists(&store.join(KEYSPACES).join(NAMES_TREE))?;
    Ok(has_fjall_files || !exists(&records_keyspace(&store)?)?)
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(|error| Error::io(path, &error))
}
