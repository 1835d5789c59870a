//! The files of the LSM tree: its tables, and the manifest that names those of the current version.
//!
//! The manifest has a checksum, the flush marker, and the runs with their tables. The tables lie in a folder that fjall
//! has named for format 1, so the migration from that format moves none.
//!
//! Invariant: a table is synced before a manifest names it, and is removed only after a synced manifest has omitted it.

use std::collections::HashSet;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::sstable::{Sstable, TableFolder, VALUES, failure};
use super::version::{Run, Version};
use crate::Error;
use crate::fields::Fields;
use crate::files::{self, make_directory, sync_entries, sync_folders};
use crate::lock::Lock;
use crate::lsm_files::{self, TABLES, damaged, unreadable};
use crate::private::restrict;

/// The folder of the store.
pub const RECORDS: &str = "records";
/// The lock file of the store.
pub const LOCK: &str = "lock";
/// The file that names the tables.
pub const MANIFEST: &str = "manifest";
/// The folder of a new store, until it is whole.
const UNFINISHED: &str = "records.unfinished";

/// The open files. One thread at a time changes them.
pub(super) struct Store {
    pub(super) version: Arc<Version>,
    pub(super) tables: TableFolder,
    path: PathBuf,
    next_run_id: u64,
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
    pub(super) fn open(dir: &Path, block_cache_bytes: u64) -> Result<Self, Error> {
        if !Self::is_in(dir)? {
            create(dir)?;
        }
        let path = dir.join(RECORDS);
        let manifest = path.join(MANIFEST);
        let lock = lock(dir)?;
        let tables = TableFolder::new(lsm_files::records_keyspace(&path)?.join(TABLES), block_cache_bytes);
        let mut store = Self { version: Arc::default(), tables, path, next_run_id: 0, _lock: lock };
        // After a crash, the name of the newest manifest may not be on disk yet, and the files that it omits are removed below.
        sync_folders(dir)?;
        let bytes = std::fs::read(&manifest).map_err(|error| unreadable(&manifest, &error))?;
        store.load(decode(&bytes).ok_or_else(|| damaged(&manifest, "its checksum is wrong"))?)?;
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
        let manifest = Manifest::of(&next).encode();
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
        for file in std::fs::read_dir(&self.tables.path).into_iter().flatten().flatten() {
            let path = file.path();
            let id = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
            if id.is_some_and(|id| !named.contains(&id)) {
                // After a failure, the next start tries again.
                let _ = std::fs::remove_file(&path);
            }
        }
    }
}

/// Creates an empty store. It appears in one step, because a start takes a part of a store for damage.
fn create(dir: &Path) -> Result<(), Error> {
    let unfinished = dir.join(UNFINISHED);
    make_directory(&lsm_files::records_keyspace(&unfinished)?.join(TABLES))?;
    files::write(&unfinished.join(MANIFEST), &Manifest::of(&Version::default()).encode())?;
    // An interrupted attempt may have left folders whose names are not on disk.
    sync_folders(&unfinished)?;
    std::fs::rename(&unfinished, dir.join(RECORDS)).map_err(|error| Error::io(&unfinished, &error))?;
    sync_entries(dir)
}

/// Gives the store in `dir` a manifest with whole tables that have no value files.
pub(super) fn write_manifest(dir: &Path, runs: &[Vec<u64>], flush_marker: &[u8]) -> Result<(), Error> {
    let listed = |run: &Vec<u64>| run.iter().map(|id| Listed { id: *id, ..Listed::default() }).collect();
    let manifest = Manifest { flush_marker, runs: runs.iter().map(listed).collect() };
    files::write(&dir.join(RECORDS).join(MANIFEST), &manifest.encode())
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

impl<'m> Manifest<'m> {
    fn of(version: &'m Version) -> Self {
        let listed = |table: &'m Sstable| Listed {
            id: table.id(),
            value_file_bytes: table.value_file_bytes,
            first: if table.is_trimmed() { &table.first } else { &[] },
        };
        let runs = version.runs.iter().map(|run| run.tables.iter().map(listed).collect()).collect();
        Self { flush_marker: &version.flush_marker, runs }
    }

    fn encode(&self) -> Vec<u8> {
        let counted = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
        let mut body = counted(self.flush_marker);
        for run in &self.runs {
            body.extend((run.len() as u32).to_le_bytes());
            for table in run {
                body.extend(table.id.to_le_bytes());
                body.extend(table.value_file_bytes.to_le_bytes());
                body.extend(counted(table.first));
            }
        }
        [&xxh3_64(&body).to_le_bytes()[..], &body].concat()
    }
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
