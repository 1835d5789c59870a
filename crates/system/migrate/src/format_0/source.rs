//! Reads the records of format 0, which are all in the store and its journal.

use std::ops::Bound;
use std::path::{Path, PathBuf};

use fjall::{AbstractTree, Database, Keyspace};
use slipring_storage::raw::{LOG, MANIFEST, Mark, RECORDS, record_key, unseal};
use slipring_storage::{Error, RecordKey};

use crate::files::exists;
use crate::fjall_store::{COUNT_KEY, batches_in, failure, journal, open_keyspace};

/// The migration reads each block once.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// The open store of a directory in format 0.
pub(super) struct Format0 {
    dir: PathBuf,
    records: Keyspace,
    _database: Database,
}

impl Format0 {
    /// Whether the records in `dir`, which name no owner, have format 0.
    ///
    /// Only format 0 writes the store's journal. A log alone proves nothing, because a release without this migration creates
    /// one before it refuses the directory.
    pub(super) fn is_in(dir: &Path) -> Result<bool, Error> {
        let is_of_fjall = exists(&dir.join(RECORDS))? && !dir.join(RECORDS).join(MANIFEST).exists();
        Ok(is_of_fjall && (!dir.join(LOG).exists() || journal::has_batches(&dir.join(RECORDS))?))
    }

    /// Opens the store, and checks that it has lost no write.
    pub(super) fn open(dir: &Path) -> Result<Self, Error> {
        let mark = Mark::open(&dir.join("mark"))?;
        let (database, records) = open_keyspace(dir, &mark, CACHE_BYTES)?;
        let batches = batches_in(dir, &records)?;
        if batches < mark.floor() {
            let detail = format!("it has lost its last writes, {} batches or more", mark.floor() - batches);
            return Err(Error::Damaged { place: dir.display().to_string(), detail });
        }
        Ok(Self { dir: dir.to_owned(), records, _database: database })
    }

    /// A number that rises with each write to the store.
    pub(super) fn version(&self) -> u64 {
        self.records.tree.get_highest_seqno().unwrap_or(0)
    }

    /// The number of records, with overwritten and removed ones.
    pub(super) fn len_at_most(&self) -> u64 {
        self.records.tree.approximate_len() as u64
    }

    /// Passes each record after the stored key `after` to `with`: its stored key, its place, and its bytes unless they are damaged.
    pub(super) fn each_after(
        &self,
        after: &[u8],
        with: &mut dyn FnMut(&[u8], RecordKey<'_>, Option<&[u8]>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let range = (Bound::Excluded(after.max(COUNT_KEY)), Bound::Unbounded);
        for found in self.records.range::<&[u8], _>(range) {
            let (key, record) = found.into_inner().map_err(|error| failure(&self.dir, error))?;
            let at = record_key(&key).ok_or_else(|| Error::Damaged {
                place: self.dir.display().to_string(),
                detail: "it has a key that no node writes".to_owned(),
            })?;
            with(&key, at, unseal(&record))?;
        }
        Ok(())
    }
}
