//! The store of formats 0 and 1, which is a keyspace of the library fjall.
//!
//! A directory keeps format 1 while its node may return to release 0.1.2. Meanwhile the tree stores its versions as manifests
//! of fjall. Those know neither value files nor trimmed tables, and order records by sequence numbers.

use std::fs::File;
use std::io;
use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use xxhash_rust::xxh3::xxh3_128;

use super::sstable;
use super::version::{Run, Version};
use crate::files::{self, sync_folders};
use crate::lsm_files::{self, Manifest, encode_sections};
use crate::mark::Mark;
use crate::open_files::tables_of_process;
use crate::private::restrict;
use crate::{Error, journal};

/// The folder of the store, and its lock file, in all formats.
pub(super) const RECORDS: &str = "records";
pub(super) const LOCK: &str = "lock";
/// The key of the number of the last batch. It precedes the keys of all records.
pub(super) const COUNT_KEY: &[u8] = &[0];
/// The file that names the version of fjall's format, and its length.
pub(super) const VERSION: &str = "version";
const VERSION_BYTES: u64 = 4;
const LEVELS: u8 = 7;
/// So many of the oldest runs get a level each. The others share level 0.
const DEEP_LEVELS: usize = 4;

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

/// Writes the next manifest of a keyspace. Returns the content with which the file `current` commits it.
pub(super) fn write_manifest(keyspace: &Path, version: &Version) -> Result<Vec<u8>, Error> {
    let current = Manifest::read(keyspace)?.map_or(0, |manifest| manifest.number);
    let manifest = encode_sections(&[
        ("format_version", &[3]),
        ("crate_version", b"3.1.10"),
        ("tree_type", &[0]),
        ("level_count", &[LEVELS]),
        ("filter_hash_type", &[0]),
        ("tables", &encode_levels(&version.runs)?),
        ("blob_files", &[0; 4]),
        ("blob_gc_stats", &[0; 4]),
    ]);
    let number = current + 1;
    files::write(&keyspace.join(format!("v{number}")), &manifest)?;
    if let Some(previous) = current.checked_sub(1) {
        // If the file remains, fjall removes it at the next start.
        let _ = std::fs::remove_file(keyspace.join(format!("v{previous}")));
    }
    Ok([&number.to_le_bytes()[..], &xxh3_128(&manifest).to_le_bytes(), &[0]].concat())
}

fn encode_levels(runs: &[Run]) -> Result<Vec<u8>, Error> {
    let mut levels = vec![Vec::new(); LEVELS.into()];
    // fjall adds this to the sequence numbers in a table, so each run gets higher ones than all older runs.
    let mut offset: u64 = 0;
    for (age, run) in runs.iter().enumerate() {
        let mut bytes = (run.tables.len() as u32).to_le_bytes().to_vec();
        for table in &run.tables {
            bytes.extend(table.id().to_le_bytes());
            // The type and the value of a checksum that fjall never verifies.
            bytes.extend([0; 17]);
            bytes.extend(offset.to_le_bytes());
        }
        offset += run.tables.iter().map(|table| table.blocks.get_highest_seqno() + 1).max().unwrap_or(0);
        let level = if age < DEEP_LEVELS { levels.iter_mut().nth_back(age) } else { levels.first_mut() };
        level.expect("the deep levels exist").insert(0, bytes);
    }
    let mut bytes = vec![LEVELS];
    for runs in levels {
        let too_many = |_| Error::Stopped("too many files wait for a compaction; add disk space".to_owned());
        bytes.push(u8::try_from(runs.len()).map_err(too_many)?);
        bytes.extend(runs.concat());
    }
    Ok(bytes)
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
