//! Migrates the files of a data directory before its node starts, so that `slipring-storage` reads one manifest and one WAL.
//!
//! Each step judges a directory by its files and not by its format number, because a release writes the number before the files
//! change. So a step may be killed at any instant, and the next start continues it.
//!
//! Reading order:
//! - `format_0` copies all records of release 0.1.0 into a new store.
//! - `format_1` gives the tables of releases 0.1.1 and 0.1.2 a new manifest, and adds the records of their WAL.
//! - `fjall_store` checks and opens the store that both formats use.
//!
//! The records of strong buckets are not migrated here: their changes must pass through the log of their shard.

mod files;
mod fjall_store;
mod format_0;
mod format_1;

use std::path::Path;

use slipring_security::Secret;
use slipring_storage::{DataDir, Error};

/// The progress of a migration that copies all records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Migrated {
    /// The records that are copied.
    pub records: u64,
    /// An upper bound for the number of all records.
    pub records_max: u64,
    /// Whether the migration continues one that was interrupted.
    pub is_resumed: bool,
}

/// As [`DataDir::claim_with`], and migrates a directory of an earlier format. Passes the progress to `report`.
///
/// # Errors
/// Those of [`DataDir::claim_with`]; [`Error::NoRoomToMigrate`]; [`Error::Damaged`] if the old files have lost data.
pub fn claim(
    path: &Path,
    disk_key: Option<&Secret>,
    report: &mut dyn FnMut(Migrated),
) -> Result<DataDir, Error> {
    let directory = DataDir::claim_any_format(path, disk_key)?;
    format_0::migrate(path, report)?;
    format_1::migrate(&directory)?;
    Ok(directory)
}
