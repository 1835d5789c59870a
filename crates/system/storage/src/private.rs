//! Keeps the files of a node from other users of the machine.
//!
//! The embedded store creates its files with the usual permissions, and so did earlier releases. Its folder already keeps
//! other users out, but a copy of a file keeps only the file's own permissions.

use std::fs::{Metadata, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const OF_OTHERS: u32 = 0o077;

/// Removes the permissions of the group and of others from a folder and all entries below it. Follows no link below it.
///
/// An entry of another owner stays as it is: some volumes belong to root, and the node writes there through its group.
pub(crate) fn restrict(folder: &Path) {
    folder.metadata().iter().for_each(|found| restrict_entry(folder, found));
}

fn restrict_entry(path: &Path, found: &Metadata) {
    let mode = found.permissions().mode();
    if mode & OF_OTHERS != 0 && !found.is_symlink() {
        let _ = std::fs::set_permissions(path, Permissions::from_mode(mode & !OF_OTHERS));
    }
    if found.is_dir() {
        for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
            entry.metadata().iter().for_each(|found| restrict_entry(&entry.path(), found));
        }
    }
}
