//! The migration of a data directory from format 0.
//!
//! The records are copied into a new folder. Two renames then exchange the folders, and the old one is removed last. A note in
//! the new folder says how far the copy is synced, so the next start continues there.
//!
//! Invariant: at any instant, the old records or the new ones are whole and synced.

mod source;

use std::borrow::Cow;
use std::path::Path;

use slipring_model::{BucketId, record_name};
use slipring_storage::raw::{
    self, DATA, FIRST_START, FORMAT_0_RECORDS as OLD, META, OWNER, sync_folders, write,
};
use slipring_storage::{DiskEngine, Engine, Error, MetaStore, RecordKey, Write};

use crate::Migrated;
use crate::files::{exists, free_bytes, remove, rename, size};
use source::Format0;

/// The folder of the new records until they are whole.
const NEW: &str = "data-new";
/// The note in the new folder.
const COPIED: &str = "copied";

/// In format 0: the name of the identity that owns the records, the bucket of hints, and the bytes of a hint before its key.
const STORAGE: &str = "identity/storage";
const HINTS: BucketId = BucketId(u32::MAX);
const HINT_HEAD_BYTES: usize = 36;
/// Takes the place of a record with a wrong checksum. It is no cell, so the node finds the damage and heals it from its peers.
const DAMAGED: &[u8] = b"damaged";

/// The copy is synced after this many bytes.
const PIECE_BYTES: usize = 4 * 1024 * 1024;
/// The room for the engine's log beside the records, at most; and the room that the node needs to start.
const LOG_BYTES_MAX: u64 = 256 * 1024 * 1024;
const SPARE_BYTES: u64 = 16 * 1024 * 1024;

/// Migrates a locked directory if it has format 0, or finishes an interrupted migration.
pub(crate) fn migrate(directory: &Path, report: &mut dyn FnMut(Migrated)) -> Result<(), Error> {
    let (data, new, old) = (directory.join(DATA), directory.join(NEW), directory.join(OLD));
    if !raw::names_format(directory)? && is_format_0(directory)? {
        copy_if_room(directory, report)?;
        rename(&data, &old)?;
    }
    if !exists(&old)? {
        return Ok(());
    }
    if !exists(&data)? {
        rename(&new, &data)?;
    }
    raw::note_format(directory)?;
    remove(&data.join(COPIED))?;
    remove(&old)
}

fn is_format_0(directory: &Path) -> Result<bool, Error> {
    let has = |name: &str| exists(&directory.join(name));
    let data = directory.join(DATA);
    let is_later = has(FIRST_START)? || exists(&data.join(OWNER))? || DiskEngine::is_sealed(&data);
    Ok(!is_later && has(META)? && Format0::is_in(&data)?)
}

fn copy_if_room(directory: &Path, report: &mut dyn FnMut(Migrated)) -> Result<(), Error> {
    let (new, bytes) = (directory.join(NEW), size(&directory.join(DATA))?);
    // A quarter more is for tables that are being merged.
    let needed = bytes + bytes / 4 + bytes.min(LOG_BYTES_MAX) + SPARE_BYTES;
    let free = free_bytes(directory)?.saturating_add(size(&new)?);
    let no_room = |needed| Error::NoRoomToMigrate { place: directory.display().to_string(), needed, free };
    if free < needed {
        return Err(no_room(needed));
    }
    let copied = match copy(directory, report) {
        // Only the old records count, so a damaged copy begins again.
        Err(Error::Damaged { .. }) if exists(&new)? => remove(&new).and_then(|()| copy(directory, report)),
        copied => copied,
    };
    match copied {
        Err(Error::Full { .. } | Error::NoRoom { .. }) => remove(&new).and(Err(no_room(free + needed / 2))),
        copied => copied,
    }
}

/// Copies all records into the new folder, and syncs it.
fn copy(directory: &Path, report: &mut dyn FnMut(Migrated)) -> Result<(), Error> {
    let new = directory.join(NEW);
    let owner = MetaStore::open(&directory.join(META))?.get(STORAGE)?;
    let owner = owner.ok_or_else(|| Error::NoIdentity {
        place: directory.display().to_string(),
        found: DATA.to_owned(),
    })?;
    let source = Format0::open(&directory.join(DATA))?;
    let version = source.version();
    // The earlier release may have run again since the interruption. The copy is then out of date.
    let known = Copied::read(&new).filter(|copied| copied.version == version);
    let is_resumed = known.is_some();
    if !is_resumed {
        remove(&new)?;
    }
    let mut copied = known.unwrap_or(Copied { version, records: 0, last: Vec::new() });
    let records_max = source.len_at_most();
    let mut report = |records| report(Migrated { records, records_max, is_resumed });
    report(copied.records);
    let (engine, mut bytes) = (DiskEngine::open(&new)?, 0);
    source.each_after(&copied.last.clone(), &mut |stored_key, at, record| {
        let (key, record) = (escaped(at), record.unwrap_or(DAMAGED));
        engine.apply(&[Write { at: RecordKey { key: &key, ..at }, record: Some(record) }])?;
        copied.records += 1;
        bytes += stored_key.len() + record.len();
        if bytes >= PIECE_BYTES {
            engine.sync()?;
            (copied.last, bytes) = (stored_key.to_vec(), 0);
            copied.write(&new)?;
            report(copied.records);
        }
        Ok(())
    })?;
    engine.sync()?;
    drop(engine);
    write(&new.join(OWNER), &owner)?;
    report(copied.records);
    sync_folders(&new)
}

/// The name of a record in format 1. Its position stays, because that depends on the key alone.
fn escaped(at: RecordKey<'_>) -> Cow<'_, [u8]> {
    match at.key.split_at_checked(HINT_HEAD_BYTES) {
        Some((head, key)) if at.bucket == HINTS => [head, &record_name::of_key(key)].concat().into(),
        _ => record_name::of_key(at.key),
    }
}

/// The part of the copy that is synced.
struct Copied {
    /// The version of the old store.
    version: u64,
    records: u64,
    /// The stored key of the last record.
    last: Vec<u8>,
}

impl Copied {
    /// `None` if there is no whole note.
    fn read(folder: &Path) -> Option<Self> {
        let bytes = std::fs::read(folder.join(COPIED)).ok()?;
        let (sum, note) = bytes.split_first_chunk()?;
        let (version, rest) = note.split_first_chunk()?;
        let (records, last) = rest.split_first_chunk()?;
        let (version, records) = (u64::from_le_bytes(*version), u64::from_le_bytes(*records));
        (checksum(note) == *sum).then(|| Self { version, records, last: last.to_vec() })
    }

    fn write(&self, folder: &Path) -> Result<(), Error> {
        let note = [&self.version.to_le_bytes()[..], &self.records.to_le_bytes(), &self.last].concat();
        write(&folder.join(COPIED), &[&checksum(&note)[..], &note].concat())
    }
}

fn checksum(note: &[u8]) -> [u8; 8] {
    xxhash_rust::xxh3::xxh3_64(note).to_le_bytes()
}

#[cfg(test)]
mod tests;
