//! Remembers that the folder of the shards is on a disk of its own.
//!
//! Without its disk, a mount point is an ordinary empty folder. Shards that were written there would vanish with the next mount.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The file in the data directory that contains the path of the mount point.
const MARKER: &str = "blobs.mount";

/// Notes the mount point of a folder that has shards.
pub(crate) fn remember(directory: &Path, folder: &Path) -> io::Result<()> {
    let marker = directory.join(MARKER);
    let folder = folder.canonicalize()?;
    let has_own_disk = folder.metadata()?.dev() != directory.metadata()?.dev();
    let Some(mount_point) = folder.ancestors().find(|path| has_own_disk && is_mount_point(path)) else {
        return if marker.exists() { std::fs::remove_file(marker) } else { Ok(()) };
    };
    let content = mount_point.as_os_str().as_bytes();
    if std::fs::read(&marker).is_ok_and(|known| known == content) {
        return Ok(());
    }
    let mut file = File::create(marker)?;
    file.write_all(content)?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}

/// Fails if the noted mount point has no disk.
pub(crate) fn check(directory: &Path) -> io::Result<()> {
    let marker = directory.join(MARKER);
    let content = match std::fs::read(&marker) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    let mount_point = Path::new(OsStr::from_bytes(&content));
    if content.is_empty() || is_mount_point(mount_point) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "nothing is mounted at {}; mount a disk, or delete {} to do without one",
        mount_point.display(),
        marker.display()
    )))
}

fn is_mount_point(path: &Path) -> bool {
    match (path.metadata(), path.join("..").metadata()) {
        (Ok(own), Ok(parent)) => own.dev() != parent.dev(),
        _ => false,
    }
}
