//! What every build knows of formats 0 and 1. Only a build with the feature `old-formats` reads them.
//!
//! Invariant: any other build rejects such a directory before it changes a byte.

use std::path::Path;

use crate::Error;
use crate::disk::has_old_store;
use crate::files::DATA;

/// The folder of the records in format 0, from the moment that their copy is whole until the migration ends.
pub(crate) const OLD: &str = "data-format-0";

/// The progress of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Migrated {
    /// The records that are copied.
    pub records: u64,
    /// An upper bound for the number of all records.
    pub records_max: u64,
    /// Whether the migration continues one that was interrupted.
    pub is_resumed: bool,
}

/// Fails if a data directory has an old format, or an unfinished migration.
pub(crate) fn reject(directory: &Path) -> Result<(), Error> {
    if has_old_store(&directory.join(DATA))? || directory.join(OLD).exists() {
        return Err(not_built(directory));
    }
    Ok(())
}

/// The error for records that this build cannot read.
pub(crate) fn not_built(place: &Path) -> Error {
    let detail = "its records have the format of release 0.1.2 or earlier, and this program was built without the reader; \
                  build it with the feature `old-formats` of slipring-core; nothing was changed";
    Error::Io { place: place.display().to_string(), detail: detail.to_owned() }
}
