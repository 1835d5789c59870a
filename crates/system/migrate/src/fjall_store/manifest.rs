//! The manifests of fjall.
//!
//! fjall allocates memory by numbers in its files before it verifies them, so one changed byte could end the process. This module
//! checks those parts first. Each keyspace has a file `current` with the number and the checksum of its manifest, which names the
//! tables. A manifest consists of sections, and ends with a table of contents.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use slipring_storage::Error;
use slipring_storage::raw::{
    Fields, KEYSPACES, NAMES_TREE, TABLES, check_table, contents, damaged, folders, unreadable,
};
use xxhash_rust::xxh3::xxh3_128;

pub(super) const CURRENT: &str = "current";
const CONTENTS_MAGIC: [u8; 4] = *b"TOC!";
/// A manifest of this length names two million tables. A longer one is damage.
const MANIFEST_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Checks every tree of a store; `was_used` tells whether the store ever received a write.
///
/// # Errors
/// [`Error::Damaged`] if a file is corrupt or missing.
pub(super) fn inspect(store: &Path, was_used: bool) -> Result<(), Error> {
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

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The current manifest of a keyspace.
pub(super) struct Manifest {
    /// The numbers of the tables in each run, the oldest run first.
    pub(super) runs: Vec<Vec<u64>>,
}

impl Manifest {
    /// Returns `None` if the keyspace has no file `current`.
    pub(super) fn read(keyspace: &Path) -> Result<Option<Self>, Error> {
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
