//! The meta store: identity, votes, the layout and its log. Every change is on disk before the call returns.
//!
//! A transactional, checksummed copy-on-write tree. After a torn or lost write it has its previous state. Each
//! opening verifies the checksums (`meta_check.rs`), which relies on commits of two phases.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, TableError};

use crate::meta_file::MetaFile;
use crate::seal::Seal;
use crate::sealed_file::SealedFile;
use crate::{Error, meta_check};

const NAMES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("names");
/// The most memory for copies of pages.
const CACHE_BYTES: usize = 4 * 1024 * 1024;

/// A small store of named values. The layout group keeps its own tables in the same database.
#[derive(Clone)]
pub struct MetaStore {
    place: String,
    database: Arc<Database>,
}

impl MetaStore {
    /// Opens the store in the file at `path`, and creates it if there is none.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it is unreadable; [`Error::InUse`] if another process has it open.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::open_sealed(path, None)
    }

    /// As [`Self::open`], with the keys of a sealed directory.
    pub(crate) fn open_sealed(path: &Path, seal: Option<&Seal>) -> Result<Self, Error> {
        let place = path.display().to_string();
        if !path.try_exists().map_err(|error| Error::io(path, &error))? {
            make(path, seal)?;
        }
        let database = open_file(path, seal)?;
        Ok(Self { place, database: Arc::new(database) })
    }

    /// An empty store that is lost when it is dropped.
    ///
    /// # Errors
    /// As [`Self::with_backend`].
    pub fn in_memory() -> Result<Self, Error> {
        Self::with_backend(redb::backends::InMemoryBackend::new())
    }

    /// Opens the store on the given backend.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it is unreadable.
    pub fn with_backend(backend: impl StorageBackend) -> Result<Self, Error> {
        let place = "the meta store".to_owned();
        let database = open_checked(backend).map_err(|error| failure(&place, error))?;
        Ok(Self { place, database: Arc::new(database) })
    }

    /// The database, for the layout group's tables. Commit in two phases, or damage of the last commit silently undoes it.
    #[must_use]
    pub fn database(&self) -> Arc<Database> {
        Arc::clone(&self.database)
    }

    /// Whether the store is empty: it has no value, and the layout group has no table.
    ///
    /// # Errors
    /// [`Error::Damaged`] and [`Error::Io`].
    pub fn is_empty(&self) -> Result<bool, Error> {
        let read =
            || -> Result<_, redb::Error> { Ok(self.database.begin_read()?.list_tables()?.next().is_none()) };
        read().map_err(|error| failure(&self.place, error))
    }

    /// The value of a name.
    ///
    /// # Errors
    /// [`Error::Damaged`] and [`Error::Io`].
    pub fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let read = || -> Result<_, redb::Error> {
            let transaction = self.database.begin_read()?;
            let table = match transaction.open_table(NAMES) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(None),
                table => table?,
            };
            Ok(table.get(name)?.map(|value| value.value().to_vec()))
        };
        read().map_err(|error| failure(&self.place, error))
    }

    /// Sets several values atomically. They are on disk when this returns.
    ///
    /// # Errors
    /// Any disk error; no value is set then.
    pub fn put(&self, values: &[(&str, &[u8])]) -> Result<(), Error> {
        let write = || -> Result<(), redb::Error> {
            let mut transaction = self.database.begin_write()?;
            transaction.set_two_phase_commit(true);
            {
                let mut table = transaction.open_table(NAMES)?;
                for (name, value) in values {
                    table.insert(*name, *value)?;
                }
            }
            Ok(transaction.commit()?)
        };
        write().map_err(|error| failure(&self.place, error))
    }
}

/// Creates an empty store under a temporary name and renames it once it is complete. So an interrupted start
/// leaves no partial store.
fn make(path: &Path, seal: Option<&Seal>) -> Result<(), Error> {
    let unfinished = path.with_extension("unfinished");
    let failed = |error: io::Error| Error::io(&unfinished, &error);
    match std::fs::remove_file(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    drop(open_file(&unfinished, seal)?);
    File::open(&unfinished).and_then(|file| file.sync_all()).map_err(failed)?;
    std::fs::rename(&unfinished, path).map_err(failed)
}

fn open_file(path: &Path, seal: Option<&Seal>) -> Result<Database, Error> {
    let file = MetaFile::open(path)?;
    let opened = match seal {
        None => open_checked(file),
        Some(seal) => {
            let (data, places) = (seal.derive("meta store"), seal.derive("places in the meta store"));
            open_checked(SealedFile::new(file, &data, &places))
        }
    };
    opened.map_err(|error| failure(&path.display().to_string(), error))
}

fn open_checked(file: impl StorageBackend) -> Result<Database, redb::Error> {
    let file = meta_check::inspect(file)?;
    Ok(Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file)?)
}

fn failure(place: &str, error: redb::Error) -> Error {
    match error {
        redb::Error::DatabaseAlreadyOpen => Error::InUse { place: place.to_owned() },
        redb::Error::Io(error) => Error::io(Path::new(place), &error),
        redb::Error::PreviousIo => Error::Stopped(format!("an earlier write to {place} failed")),
        other => Error::Damaged { place: place.to_owned(), detail: other.to_string() },
    }
}
