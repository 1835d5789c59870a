//! Gives the files that root creates in a data directory to the user of the node, which could not start otherwise.
//!
//! That user can change the directory at any time. So the walk follows no link, and changes only files that it has open.

use std::ffi::CStr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, open, openat};
use rustix::io::Result;
use slipring_client::output::note;

/// A data directory has fewer levels.
const DEPTH_MAX: u32 = 16;

/// The user of a data directory in which root works. Dropping it gives the files to that user.
pub(crate) struct Owner {
    data: PathBuf,
    user: Uid,
    group: Gid,
}

impl Owner {
    /// The owner of the node's identity. `None` unless this process is root, and the owner is not.
    pub(crate) fn of(data: &Path) -> Option<Self> {
        let identity = data.join("meta.redb").symlink_metadata().ok()?;
        (rustix::process::geteuid().is_root() && identity.uid() != 0).then(|| Self {
            data: data.to_owned(),
            user: Uid::from_raw(identity.uid()),
            group: Gid::from_raw(identity.gid()),
        })
    }

    fn give_entries(&self, folder: &OwnedFd, depth: u32) -> Result<()> {
        for entry in Dir::read_from(folder)? {
            let entry = entry?;
            let is_plain =
                matches!(entry.file_type(), FileType::RegularFile | FileType::Directory | FileType::Unknown);
            let name = entry.file_name().to_bytes();
            let mut foreign = [".", ".."].iter().chain(&slipring_storage::FOLDERS_OF_VOLUMES);
            if is_plain && !foreign.any(|foreign| foreign.as_bytes() == name) {
                self.give(folder, entry.file_name(), depth)?;
            }
        }
        Ok(())
    }

    fn give(&self, folder: &OwnedFd, name: &CStr, depth: u32) -> Result<()> {
        let file =
            openat(folder, name, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
        let about = fstat(&file)?;
        let is_folder = FileType::from_raw_mode(about.st_mode) == FileType::Directory;
        // A file with a second name may be one of the system.
        if about.st_uid == 0 && (is_folder || about.st_nlink == 1) {
            fchown(&file, Some(self.user), Some(self.group))?;
        }
        if is_folder && depth < DEPTH_MAX { self.give_entries(&file, depth + 1) } else { Ok(()) }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let folder = open(&self.data, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        if let Err(error) = folder.and_then(|folder| self.give_entries(&folder, 0)) {
            let (data, user, group) = (self.data.display(), self.user.as_raw(), self.group.as_raw());
            note!("slipring: some files may belong to root ({error}); run: chown -R {user}:{group} {data}");
        }
    }
}
