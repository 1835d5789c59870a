//! The folder of the tables, and the check of their ends.
//!
//! The library `lsm-tree` allocates memory by numbers in a table before it verifies them, so one changed byte could end the process.
//! This module checks those parts first. A table consists of sections, and ends with a table of contents and its checksum.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

use crate::Error;
use crate::fields::Fields;

/// The folder of the store that contains its keyspaces.
pub const KEYSPACES: &str = "keyspaces";
/// The folder of a keyspace that contains its tables.
pub const TABLES: &str = "tables";

/// Magic, version, checksum type, checksum, offset and length of the table of contents.
const TAIL_BYTES: u64 = 38;
const TAIL_MAGIC: [u8; 6] = *b"SFA!\x01\x00";
/// A table of contents has only a few entries.
const CONTENTS_BYTES_MAX: u64 = 64 * 1024;

/// The folder of the keyspace with the records. Its number is 1, unless fjall's first attempt to create it was interrupted.
///
/// # Errors
/// Any disk error.
pub fn records_keyspace(store: &Path) -> Result<PathBuf, Error> {
    let trees = store.join(KEYSPACES);
    let found = match folders(&trees) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        found => found.map_err(|error| Error::io(&trees, &error))?,
    };
    let numbers = found.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok());
    Ok(trees.join(numbers.fold(1, u64::max).to_string()))
}

/// The folders in a folder.
///
/// # Errors
/// Any disk error.
pub fn folders(trees: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(trees)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Checks the end of a table.
///
/// # Errors
/// `InvalidData` if it is corrupt.
pub fn check_table(path: &Path) -> io::Result<()> {
    contents(path).map(drop)
}

/// The table of contents of a manifest or a table, verified with the checksum at the file's end.
///
/// # Errors
/// `InvalidData` if it is corrupt.
pub fn contents(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let wrong = || io::Error::new(io::ErrorKind::InvalidData, "its end is corrupt");
    let end = file.metadata()?.len().checked_sub(TAIL_BYTES).ok_or_else(wrong)?;
    let mut tail = [0; TAIL_BYTES as usize];
    file.read_exact_at(&mut tail, end)?;
    let mut fields = Fields(tail.strip_prefix(&TAIL_MAGIC).ok_or_else(wrong)?);
    let (sum, (start, length)) =
        fields.u128().zip(fields.u64().zip(fields.u64())).expect("the tail holds three numbers");
    if length > CONTENTS_BYTES_MAX || start.checked_add(length) != Some(end) {
        return Err(wrong());
    }
    let mut contents = vec![0; length as usize];
    file.read_exact_at(&mut contents, start)?;
    if xxh3_128(&contents) == sum { Ok(contents) } else { Err(wrong()) }
}

/// The error for a file that must exist.
#[must_use]
pub fn unreadable(path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => damaged(path, "it is gone"),
        _ => Error::io(path, error),
    }
}

/// The error for a file with wrong content.
#[must_use]
pub fn damaged(path: &Path, detail: &str) -> Error {
    Error::Damaged { place: path.display().to_string(), detail: detail.to_owned() }
}
