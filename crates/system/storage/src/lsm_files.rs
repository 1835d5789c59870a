//! The files of the libraries fjall and `lsm-tree`: the ends of tables, and the manifests of formats 0 and 1.
//!
//! The libraries allocate memory by numbers in these files before they verify them, so one changed byte could end the process.
//! This module checks those parts first. Each keyspace has a file `current` with the number and the checksum of its manifest,
//! which names the tables. Manifests and tables consist of sections, and end with a table of contents and its checksum.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

use crate::Error;
use crate::fields::Fields;

pub(crate) const KEYSPACES: &str = "keyspaces";
pub(crate) const TABLES: &str = "tables";
pub(crate) const CURRENT: &str = "current";

/// Magic, version, checksum type, checksum, offset and length of the table of contents.
const TAIL_BYTES: u64 = 38;
const TAIL_MAGIC: [u8; 6] = *b"SFA!\x01\x00";
const CONTENTS_MAGIC: [u8; 4] = *b"TOC!";
/// A table of contents has only a few entries.
const CONTENTS_BYTES_MAX: u64 = 64 * 1024;
/// A manifest of this length names two million tables. A longer one is damage.
const MANIFEST_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The tree in which the store keeps its own names.
pub(crate) const NAMES_TREE: &str = "0";

/// Checks every tree of a store; `was_used` tells whether the store ever received a write.
///
/// # Errors
/// [`Error::Damaged`] if a file is corrupt or missing.
pub(crate) fn inspect(store: &Path, was_used: bool) -> Result<(), Error> {
    let trees = store.join(KEYSPACES);
    let mut found = folders(&trees).map_err(|error| unreadable(&trees, &error))?;
    let names = trees.join(NAMES_TREE);
    if was_used && !found.contains(&names) {
        found.push(names);
    }
    // A second tree, created with the first, holds the records.
    if was_used && found.len() < 2 {
        return Err(damaged(&trees, "the tree with the records is gone from it"));
    }
    for tree in found {
        // A tree without a manifest was unfinished when the process died. All trees are complete before the first write.
        let manifest = Manifest::read(&tree)?;
        if was_used && manifest.is_none() {
            return Err(damaged(&tree.join(CURRENT), "it is gone"));
        }
        for table in manifest.iter().flat_map(|manifest| &manifest.runs).flatten() {
            let path = tree.join(TABLES).join(table.to_string());
            check_table(&path).map_err(|error| unreadable(&path, &error))?;
        }
    }
    Ok(())
}

/// The folder of the keyspace with the records. Its number is 1, unless fjall's first attempt to create it was interrupted.
pub(crate) fn records_keyspace(store: &Path) -> Result<PathBuf, Error> {
    let trees = store.join(KEYSPACES);
    let found = match folders(&trees) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        found => found.map_err(|error| Error::io(&trees, &error))?,
    };
    let numbers = found.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok());
    Ok(trees.join(numbers.fold(1, u64::max).to_string()))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn folders(trees: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(trees)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// The current manifest of a keyspace.
pub(crate) struct Manifest {
    /// The numbers of the tables in each run, the oldest run first.
    pub(crate) runs: Vec<Vec<u64>>,
}

impl Manifest {
    /// Returns `None` if the keyspace has no file `current`.
    pub(crate) fn read(keyspace: &Path) -> Result<Option<Self>, Error> {
        let current = keyspace.join(CURRENT);
        let bytes = match read(&current) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(|error| Error::io(&current, &error))?,
        };
        let mut fields = Fields(&bytes);
        let named = fields.u64().zip(fields.u128()).filter(|_| fields.0 == [0]);
        let (number, sum) = named.ok_or_else(|| damaged(&current, "it does not name a manifest"))?;
        let path = keyspace.join(format!("v{number}"));
        let manifest = read(&path).map_err(|error| unreadable(&path, &error))?;
        if xxh3_128(&manifest) != sum {
            return Err(damaged(&path, "its checksum is wrong"));
        }
        Ok(Some(Self { runs: runs(&path, &manifest)? }))
    }
}

/// The tables that a manifest names. The checksum of the manifest matches, so an unexpected format belongs to
/// another version of the store.
fn runs(path: &Path, manifest: &[u8]) -> Result<Vec<Vec<u64>>, Error> {
    let unknown = || damaged(path, "it has a shape that this version does not know");
    let contents = contents(path).map_err(|error| Error::io(path, &error))?;
    let mut section = Fields(section(&contents, manifest, b"tables").ok_or_else(unknown)?);
    let mut found = Vec::new();
    for _ in 0..section.u8().ok_or_else(unknown)? {
        for _ in 0..section.u8().ok_or_else(unknown)? {
            let mut run = Vec::new();
            for _ in 0..section.u32().ok_or_else(unknown)? {
                let table = section.u64().ok_or_else(unknown)?;
                // The type and value of its checksum, and an internal number of the store.
                section.take::<25>().ok_or_else(unknown)?;
                run.push(table);
            }
            found.push(run);
        }
    }
    found.reverse();
    Ok(found)
}

/// Checks the end of a table.
pub(crate) fn check_table(path: &Path) -> io::Result<()> {
    contents(path).map(drop)
}

/// The table of contents of a manifest or a table, verified with the checksum at the file's end.
fn contents(path: &Path) -> io::Result<Vec<u8>> {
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

/// A section of a manifest.
fn section<'m>(contents: &[u8], manifest: &'m [u8], name: &[u8]) -> Option<&'m [u8]> {
    let mut fields = Fields(contents.strip_prefix(&CONTENTS_MAGIC)?);
    for _ in 0..fields.u32()? {
        let (start, length) = (fields.u64()?, fields.u64()?);
        let name_bytes = usize::from(u16::from_le_bytes(fields.take()?));
        let (found, rest) = fields.0.split_at_checked(name_bytes)?;
        fields.0 = rest;
        if found == name {
            let start = usize::try_from(start).ok()?;
            return manifest.get(start..start.checked_add(usize::try_from(length).ok()?)?);
        }
    }
    None
}

/// The error for a file that must exist.
pub(crate) fn unreadable(path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => damaged(path, "it is gone"),
        _ => Error::io(path, error),
    }
}

pub(crate) fn damaged(path: &Path, detail: &str) -> Error {
    Error::Damaged { place: path.display().to_string(), detail: detail.to_owned() }
}
