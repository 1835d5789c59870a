//! The operations on files and folders that the steps of a migration share.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use slipring_storage::Error;
use slipring_storage::raw::sync_entries;

pub(crate) fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(|error| Error::io(path, &error))
}

/// Renames a folder. The new name is on disk when this returns.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    std::fs::rename(from, to).map_err(|error| Error::io(from, &error))?;
    sync_entries(to.parent().unwrap_or(Path::new(".")))
}

/// Removes a file or a folder, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) } {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(path, &error)),
        _ => Ok(()),
    }
}

/// The bytes that a file or a folder takes on the disk; 0 if it does not exist.
pub(crate) fn size(path: &Path) -> Result<u64, Error> {
    let failed = |error: io::Error| Error::io(path, &error);
    match path.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Ok(folder) if folder.is_dir() => {
            std::fs::read_dir(path).map_err(failed)?.map(|entry| size(&entry.map_err(failed)?.path())).sum()
        }
        file => Ok(file.map_err(failed)?.blocks() * 512),
    }
}

/// The bytes that this process may still write to the disk of a folder.
pub(crate) fn free_bytes(folder: &Path) -> Result<u64, Error> {
    let disk = rustix::fs::statvfs(folder).map_err(|error| Error::io(folder, &error.into()))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}
