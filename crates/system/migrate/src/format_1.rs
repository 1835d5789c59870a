//! The migration from format 1, which has the manifest of fjall and a WAL of plain appended files.
//!
//! The tables stay where they are, and get a manifest of format 2. The batches of the old WAL then go into further tables.
//! Releases 0.1.3 and 0.1.4 took these steps only with their first flush, so a directory with a higher format number may still need
//! either of them. It may also have segments, which continue the old WAL.
//!
//! Invariant: nothing is written before the whole old WAL is known to be sound. Its files are removed only after a synced manifest
//! covers their batches.

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
mod wal;

use std::path::Path;

use slipring_storage::raw::{self, DATA, Mark, Tables};
use slipring_storage::{DataDir, Error};

use crate::files::free_bytes;
use crate::fjall_store;
use wal::OldWal;

/// The room beside the new tables: for the manifest, the first segment, and the rounding of small files.
const SPARE_BYTES: u64 = 1024 * 1024;

/// Migrates a locked directory if it has any file of format 1.
pub(crate) fn migrate(directory: &DataDir) -> Result<(), Error> {
    let data = directory.path().join(DATA);
    if raw::has_old_files(&data)? {
        directory.check_identity()?;
        convert(directory, &data)?;
    }
    fjall_store::remove_leftovers(&data)
}

fn convert(directory: &DataDir, data: &Path) -> Result<(), Error> {
    let mark = Mark::open(&directory.mark_path())?;
    let wal = OldWal::find(directory.log_path())?;
    let old_manifest = if raw::has_old_store(data)? { Some(fjall_store::read(data, &mark)?) } else { None };
    let flushed = match &old_manifest {
        Some(manifest) => manifest.batches,
        None => {
            let tables = Tables::open(directory)?;
            if tables.reach_into_segments() {
                // Only a crash has kept these files.
                return wal.remove();
            }
            tables.flushed_batches()
        }
    };
    let unflushed = wal.check(flushed, &mark)?;

    // A record takes a little more room in a table, for its index and its filter.
    let needed = unflushed.bytes + unflushed.bytes / 4 + SPARE_BYTES;
    let free = free_bytes(data)?;
    let no_room =
        |needed| Error::NoRoomToMigrate { place: directory.path().display().to_string(), needed, free };
    if free < needed {
        return Err(no_room(needed));
    }

    // The number comes first: a release that knows only format 1 would overlook the new manifest, and delete its tables.
    raw::note_format(directory.path())?;
    if let Some(manifest) = old_manifest {
        raw::write_manifest(data, &manifest.runs, manifest.batches)?;
    }
    if unflushed.last > flushed {
        match copy_batches(directory, &wal, unflushed.last) {
            Err(Error::Full { .. } | Error::NoRoom { .. }) => return Err(no_room(free + needed)),
            copied => copied?,
        }
    }
    wal.remove()
}

/// Stores the batches that the tables lack, up to the batch `last`.
fn copy_batches(directory: &DataDir, wal: &OldWal, last: u64) -> Result<(), Error> {
    let mut tables = Tables::open(directory)?;
    wal.replay(tables.flushed_batches(), &mut |number, body| tables.add_batch(number, body))?;
    tables.flush()?;
    assert_eq!(tables.flushed_batches(), last, "the locked WAL has not changed since its check");
    Ok(())
}
