//! A check of the meta store's checksums, before the store reads anything.
//!
//! The store verifies its pages only when it repairs itself after a crash. So the check opens a view of the file that looks
//! as after a crash and drops all writes, and stops the repair once the pages are verified.
//!
//! The header has two slots, each with a commit, and a flag that names the valid one. A commit has two phases: the flag changes
//! only after the slot and its pages are on disk. So a wrong checksum under the flag is damage, never an unfinished write.
//!
//! Invariant: the store never falls back from a commit of two phases to an earlier one.
//! Source: the design document of redb, file format 3.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::{BackendError, Database, DatabaseError, StorageBackend};
use xxhash_rust::xxh3::xxh3_128;

const FLAGS_AT: usize = 9;
const SECOND_IS_VALID: u8 = 1;
const NEEDS_REPAIR: u8 = 2;
const HAD_TWO_PHASES: u8 = 4;
const SLOTS_AT: u64 = 64;
const SLOT_BYTES: usize = 128;
/// The progress that a repair reports when the newest commit has a wrong checksum. With right ones it reports more.
const FALLS_BACK: std::ops::Range<f64> = 0.1..0.5;
/// The check reads each page once.
const CACHE_BYTES: usize = 256 * 1024;

/// Verifies all pages of the newest commit. Returns the file for the store.
pub(crate) fn inspect<F: StorageBackend>(file: F) -> Result<F, redb::Error> {
    if file.len()? == 0 {
        return Ok(file);
    }
    let mut flags = [0];
    file.read(FLAGS_AT as u64, &mut flags)?;
    let [flags] = flags;
    let valid = flags & SECOND_IS_VALID;
    let (named, other) = (commit_in(&file, valid)?, commit_in(&file, valid ^ 1)?);
    // Earlier releases commit in one phase. After their crash, a wrong checksum may be an unfinished write.
    let had_two_phases = flags & HAD_TWO_PHASES != 0;
    if had_two_phases && named.is_none() {
        return Err(wrong_checksum());
    }
    let is_named_newest = had_two_phases && other <= named;
    let file = Arc::new(file);
    if !verify(View(Arc::clone(&file)), is_named_newest)? {
        return Err(wrong_checksum());
    }
    if had_two_phases && !is_named_newest {
        // Either the process died between the phases, or the flag is damaged and the newer commit was acknowledged. Without
        // this flag, the store takes the newer commit if it is whole.
        file.write(FLAGS_AT as u64, &[flags & !HAD_TWO_PHASES | NEEDS_REPAIR])?;
    }
    Ok(Arc::into_inner(file).expect("the view is dropped"))
}

/// The number of the commit in a slot; `None` if the checksum of the slot is wrong.
fn commit_in(file: &impl StorageBackend, slot: u8) -> io::Result<Option<u64>> {
    let mut bytes = [0; SLOT_BYTES];
    file.read(SLOTS_AT + u64::from(slot) * SLOT_BYTES as u64, &mut bytes)?;
    let whole = bytes.split_last_chunk().filter(|(fields, sum)| xxh3_128(fields).to_le_bytes() == **sum);
    Ok(whole.and_then(|(fields, _)| fields.last_chunk()).map(|number| u64::from_le_bytes(*number)))
}

/// Whether a commit has right checksums: the newest one, or without `needs_newest` the one before it.
fn verify(view: impl StorageBackend, needs_newest: bool) -> Result<bool, redb::Error> {
    let is_refused = Arc::new(AtomicBool::new(false));
    let noted = Arc::clone(&is_refused);
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES).set_repair_callback(move |repair| {
        let refuses = needs_newest && FALLS_BACK.contains(&repair.progress());
        if refuses || repair.progress() >= FALLS_BACK.end {
            noted.store(refuses, Ordering::Relaxed);
            repair.abort();
        }
    });
    match builder.create_with_backend(view) {
        // A store without any commit needs no repair.
        Ok(_) | Err(DatabaseError::RepairAborted) => Ok(!is_refused.load(Ordering::Relaxed)),
        Err(error) => Err(error.into()),
    }
}

fn wrong_checksum() -> redb::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a checksum is wrong").into()
}

/// The file as after a crash during a commit of one phase. It never changes.
#[derive(Debug)]
struct View<F>(Arc<F>);

impl<F: StorageBackend> StorageBackend for View<F> {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)?;
        if let Some(flags) = out.get_mut(FLAGS_AT).filter(|_| offset == 0) {
            *flags = *flags & !HAD_TWO_PHASES | NEEDS_REPAIR;
        }
        Ok(())
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, _: u64, _: &[u8]) -> Result<(), BackendError> {
        Ok(())
    }
}
