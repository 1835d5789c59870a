//! The names in a data directory, and changes of files and folders that survive a power failure.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use crate::Error;

/// The meta store.
pub const META: &str = "meta.redb";
/// The folder of the records.
pub const DATA: &str = "data";
/// Exists while the directory has no identity yet.
pub const FIRST_START: &str = "first-start";
/// Holds the identity that the records belong to, next to the records.
pub const OWNER: &str = "owner";

/// Writes a small file atomically. When this returns, the file is on disk or does not exist.
///
/// # Errors
/// Any disk error.
pub fn write(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let partial = path.with_extension("unfinished");
    let failed = |error: io::Error| Error::io(&partial, &error);
    let mut options = OpenOptions::new();
    // Root must not write through a link that the user of the node has placed.
    options.custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(&partial);
    let written = file.and_then(|mut file| {
        // If root replaces a file, the user of the node must still be able to read it. Other users may not give files away.
        let _ = path.metadata().and_then(|old| fchown(&file, Some(old.uid()), Some(old.gid())));
        file.write_all(bytes)?;
        file.sync_all()
    });
    written.and_then(|()| std::fs::rename(&partial, path)).map_err(failed)?;
    sync_entries(path.parent().unwrap_or(Path::new(".")))
}

/// Creates a directory for its owner alone, and its parents. They survive a power failure.
pub(crate) fn make_directory(path: &Path) -> Result<(), Error> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if parent != path {
        make_directory(parent)?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        result => result.map_err(|error| Error::io(path, &error))?,
    }
    sync_entries(parent)
}

/// Syncs the names in a directory. A synced file is still lost at a power failure if its name is not synced.
///
/// # Errors
/// Any disk error.
pub fn sync_entries(directory: &Path) -> Result<(), Error> {
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(|error| Error::io(directory, &error))
}

/// Syncs the names in a directory and in all directories below it.
///
/// # Errors
/// Any disk error.
pub fn sync_folders(directory: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| Error::io(directory, &error);
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if entry.file_type().map_err(failed)?.is_dir() {
            sync_folders(&entry.path())?;
        }
    }
    sync_entries(directory)
}
