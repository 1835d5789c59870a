//! The files of the LSM tree: its tables, and the manifest that names those of the current version.
//!
//! The manifest has a checksum, the flush marker, and the runs with their tables. A store of format 1 has the manifest of fjall
//! instead, until its first commit. The tables of both formats are in the same folder, so the migration copies nothing.
//!
//! Invariant: a table is synced before a manifest names it, and is removed only after a synced manifest has omitted it.

use std::collections::HashSet;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::sstable::{Sstable, TableFolder, VALUES, failure};
use super::version::{Run, Version, lookup};
use crate::fields::Fields;
use crate::files::{self, make_directory, sync_entries, sync_folders};
use crate::lock::Lock;
use crate::lsm_files::{self, CURRENT, KEYSPACES, NAMES_TREE, TABLES, damaged, unreadable};
use crate::mark::Mark;
use crate::private::restrict;
use crate::{Error, old_formats};

/// The folder of the store, and its lock file, in all formats.
pub(super) const RECORDS: &str = "records";
pub(super) const LOCK: &str = "lock";
/// The key of the number of the last batch. It precedes the keys of all records.
pub(super) const COUNT_KEY: &[u8] = &[0];
/// The file that names the version of fjall's format.
pub(super) const VERSION: &str = "version";
pub(super) const MANIFEST: &str = "manifest";
/// The folder of a new store, until it is whole.
const UNFINISHED: &str = "records.unfinished";

/// The open files. One thread at a time changes them.
pub(super) struct Store {
    pub(super) version: Arc<Version>,
    pub(super) tables: TableFolder,
    path: PathBuf,
    keyspace: PathBuf,
    next_run_id: u64,
    has_fjall_files: bool,
    _lock: Lock,
}

/// A table in a manifest.
#[derive(Default)]
struct Listed<'m> {
    id: u64,
    value_file_bytes: u64,
    /// Empty unless the table is trimmed.
    first: &'m [u8],
}

struct Manifest<'m> {
    flush_marker: &'m [u8],
    runs: Vec<Vec<Listed<'m>>>,
}

impl Store {
    /// Whether `dir` contains a store.
    pub(super) fn is_in(dir: &Path) -> Result<bool, Error> {
        let store = dir.join(RECORDS);
        store.try_exists().map_err(|error| Error::io(&store, &error))
    }

    /// Opens the store in `dir`. Creates one if there is none.
    pub(super) fn open(dir: &Path, mark: &Mark, block_cache_bytes: u64) -> Result<Self, Error> {
        if !Self::is_in(dir)? {
            create(dir)?;
        }
        let path = dir.join(RECORDS);
        let manifest = path.join(MANIFEST);
        let is_format_2 = has_format_2(&path)?;
        if !is_format_2 {
            if !cfg!(feature = "old-formats") {
                return Err(old_formats::not_built(dir));
            }
            remove_value_files(dir)?;
            #[cfg(feature = "old-formats")]
            super::fjall_store::open_keyspace(dir, mark, 0)?;
        }
        let lock = lock(dir)?;
        let keyspace = lsm_files::records_keyspace(&path)?;
        let tables = TableFolder::new(keyspace.join(TABLES), block_cache_bytes);
        let version = Arc::default();
        let mut store =
            Self { version, tables, path, keyspace, next_run_id: 0, has_fjall_files: true, _lock: lock };
        if is_format_2 {
            // After a crash, the name of the newest manifest may not be on disk yet, and the files that it omits are removed below.
            sync_folders(dir)?;
            let bytes = std::fs::read(&manifest).map_err(|error| unreadable(&manifest, &error))?;
            store.load(decode(&bytes).ok_or_else(|| damaged(&manifest, "its checksum is wrong"))?)?;
            store.remove_fjall_files();
        } else {
            store.load_format_1()?;
        }
        store.remove_orphans();
        restrict(dir);
        Ok(store)
    }

    /// A run that is newer than all others.
    pub(super) fn new_run(&mut self, tables: Vec<Sstable>) -> Run {
        self.next_run_id += 1;
        Run { id: self.next_run_id, tables }
    }

    /// Durably replaces the version. After an error, a start finds either of the two.
    pub(super) fn commit(&mut self, mut next: Version) -> Result<(), Error> {
        next.runs.retain(|run| !run.tables.is_empty());
        let path = self.path.join(MANIFEST);
        let manifest = encode(&next);
        let written = files::write(&path, &manifest);
        // New tables may fill the disk, so a failure keeps them only if the new manifest may be in place.
        let may_be_in_place = || match std::fs::read(&path) {
            Ok(found) => found == manifest,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        if written.is_ok() {
            for table in self.version.tables() {
                table.set_in_manifest(false);
            }
        }
        if written.is_ok() || may_be_in_place() {
            for table in next.tables() {
                table.set_in_manifest(true);
            }
        }
        written?;
        self.version = Arc::new(next);
        self.remove_fjall_files();
        Ok(())
    }

    fn load(&mut self, manifest: Manifest<'_>) -> Result<(), Error> {
        expect_present(&self.tables.path)?;
        let mut version = Version { runs: Vec::new(), flush_marker: manifest.flush_marker.to_vec() };
        for run in manifest.runs {
            let tables = run.iter().map(|listed| self.open_table(listed)).collect::<Result<_, _>>()?;
            version.runs.push(self.new_run(tables));
        }
        self.version = Arc::new(version);
        Ok(())
    }

    fn load_format_1(&mut self) -> Result<(), Error> {
        let manifest = lsm_files::Manifest::read(&self.keyspace)?;
        let runs = manifest.ok_or_else(|| damaged(&self.keyspace.join(CURRENT), "it is gone"))?.runs;
        let listed = |run: &Vec<u64>| run.iter().map(|id| Listed { id: *id, ..Listed::default() }).collect();
        self.load(Manifest { flush_marker: &[], runs: runs.iter().map(listed).collect() })?;
        let count = lookup(&self.version.runs, COUNT_KEY).map_err(|error| failure(&self.path, &error))?;
        let marker = count.map(|count| count.stored.value.to_vec());
        Arc::make_mut(&mut self.version).flush_marker = marker.unwrap_or_default();
        Ok(())
    }

    fn open_table(&self, listed: &Listed<'_>) -> Result<Sstable, Error> {
        let path = self.tables.path.join(listed.id.to_string());
        expect_present(&path)?;
        if listed.value_file_bytes > 0 {
            expect_present(&path.with_extension(VALUES))?;
        }
        let opened = self.tables.open(listed.id, listed.value_file_bytes);
        let mut table = opened.map_err(|error| failure(&path, &error))?;
        if !listed.first.is_empty() {
            table.first = listed.first.into();
        }
        Ok(table)
    }

    /// Removes the tables that a crash has left unfinished or obsolete.
    fn remove_orphans(&self) {
        let named: HashSet<u64> = self.version.tables().map(Sstable::id).collect();
        for path in names_in(&self.tables.path) {
            let id = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
            if id.is_some_and(|id| !named.contains(&id)) {
                remove(&path);
            }
        }
    }

    /// Removes the journals, manifests and other keyspaces of fjall, once the own manifest is durable.
    fn remove_fjall_files(&mut self) {
        if !std::mem::take(&mut self.has_fjall_files) {
            return;
        }
        for path in
            [&self.keyspace, &self.path.join(KEYSPACES), &self.path].into_iter().flat_map(|at| names_in(at))
        {
            if !self.tables.path.starts_with(&path) && !path.ends_with(MANIFEST) && !path.ends_with(LOCK) {
                remove(&path);
            }
        }
    }
}

/// Creates an empty store. It appears in one step, because a start takes a part of a store for damage.
fn create(dir: &Path) -> Result<(), Error> {
    let unfinished = dir.join(UNFINISHED);
    make_directory(&lsm_files::records_keyspace(&unfinished)?.join(TABLES))?;
    files::write(&unfinished.join(MANIFEST), &encode(&Version::default()))?;
    // An interrupted attempt may have left folders whose names are not on disk.
    sync_folders(&unfinished)?;
    std::fs::rename(&unfinished, dir.join(RECORDS)).map_err(|error| Error::io(&unfinished, &error))?;
    sync_entries(dir)
}

/// Whether `dir` contains a store of format 0 or 1.
pub(crate) fn has_old_store(dir: &Path) -> Result<bool, Error> {
    Ok(Store::is_in(dir)? && !has_format_2(&dir.join(RECORDS))?)
}

/// Whether a store has a manifest, or has lost it. fjall would take the latter for an unfinished store.
fn has_format_2(store: &Path) -> Result<bool, Error> {
    let exists = |path: PathBuf| path.try_exists().map_err(|error| Error::io(&path, &error));
    let has_fjall_files = exists(store.join(VERSION))? || exists(store.join(KEYSPACES).join(NAMES_TREE))?;
    Ok(exists(store.join(MANIFEST))? || !has_fjall_files && exists(lsm_files::records_keyspace(store)?)?)
}

/// Removes the value files of a first flush in format 2 that has stored no manifest. fjall takes their names for damage.
fn remove_value_files(dir: &Path) -> Result<(), Error> {
    let keyspaces = names_in(&dir.join(RECORDS).join(KEYSPACES));
    for path in keyspaces.iter().flat_map(|keyspace| names_in(&keyspace.join(TABLES))) {
        if path.extension().is_some_and(|extension| extension == VALUES) {
            // That flush may still run in another process.
            let _lock = lock(dir)?;
            std::fs::remove_file(&path).map_err(|error| Error::io(&path, &error))?;
        }
    }
    Ok(())
}

/// Takes the lock that earlier releases also take.
fn lock(dir: &Path) -> Result<Lock, Error> {
    let path = dir.join(RECORDS).join(LOCK);
    let file = File::options().create(true).append(true).open(&path);
    Lock::take(file.map_err(|error| Error::io(&path, &error))?).map_err(|error| match error {
        TryLockError::WouldBlock => Error::InUse { place: dir.display().to_string() },
        TryLockError::Error(error) => Error::io(&path, &error),
    })
}

fn expect_present(path: &Path) -> Result<(), Error> {
    path.metadata().map(drop).map_err(|error| unreadable(path, &error))
}

fn names_in(folder: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Removes a file or a folder. After a failure, the next start tries again.
fn remove(path: &Path) {
    let _ = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
}

fn encode(version: &Version) -> Vec<u8> {
    let counted = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
    let mut body = counted(&version.flush_marker);
    for run in &version.runs {
        body.extend((run.tables.len() as u32).to_le_bytes());
        for table in &run.tables {
            body.extend(table.id().to_le_bytes());
            body.extend(table.value_file_bytes.to_le_bytes());
            body.extend(counted(if table.is_trimmed() { &table.first } else { &[] }));
        }
    }
    [&xxh3_64(&body).to_le_bytes()[..], &body].concat()
}

fn decode(bytes: &[u8]) -> Option<Manifest<'_>> {
    let mut fields = Fields(bytes);
    if fields.u64()? != xxh3_64(fields.0) {
        return None;
    }
    let mut manifest = Manifest { flush_marker: fields.counted()?, runs: Vec::new() };
    while let Some(tables) = fields.u32() {
        let table =
            |_| Some(Listed { id: fields.u64()?, value_file_bytes: fields.u64()?, first: fields.counted()? });
        manifest.runs.push((0..tables).map(table).collect::<Option<_>>()?);
    }
    Some(manifest)
}
