//! A Unix socket with a path, whose permissions decide who may connect.
//!
//! A killed process leaves its socket behind, and must still start again. So a lock file beside the socket records which file
//! the process has created, and its lock shows whether that process still runs.
//!
//! Invariant: only a socket that the lock file records is ever removed.

use std::fs::{self, File, Metadata, OpenOptions, Permissions, TryLockError};
use std::io::Read;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::Serialize;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::grammar::Grammar;

/// The connections that may wait to be accepted. A client without blocking calls fails at once if the queue is full.
const BACKLOG: i32 = 4096;
/// The beginning of a lock file, and the most bytes that are read of it.
const RECORD_PREFIX: &str = "slipring socket ";
const RECORD_BYTES_MAX: u64 = 256;

/// The permissions of a file, in octal.
pub const MODE: Grammar<Mode> = Grammar {
    placeholder: "MODE",
    read: |text| {
        let bits = u32::from_str_radix(text.trim(), 8).ok().filter(|bits| (1..=0o777).contains(bits));
        bits.map(Mode).ok_or("must be permissions in octal, such as 770")
    },
};

/// The permissions of a socket. By default, only its owner may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mode(u32);

/// The files of a socket. They are removed when this is dropped.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    lock: File,
}

impl SocketFile {
    /// Creates a socket that does not block. `group` is a name or a number, or empty for the group of a new file.
    ///
    /// # Errors
    /// The path is taken, or its folder cannot be used.
    pub fn listen(path: &Path, mode: Mode, group: &str) -> anyhow::Result<(Self, UnixListener)> {
        Self::create(path, mode, group).with_context(|| format!("cannot listen on {}", path.display()))
    }

    /// The absolute path of the socket.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn create(path: &Path, mode: Mode, group: &str) -> anyhow::Result<(Self, UnixListener)> {
        let Ok(address) = SockAddr::unix(path) else {
            bail!("the path is too long for a socket; choose one of at most 100 bytes");
        };
        let group = group_id(group)?;
        let path = std::path::absolute(path)?;
        let file = Self { lock: lock(&lock_path(&path))?, path };
        if let Ok(found) = file.path.symlink_metadata() {
            ensure!(
                found.file_type().is_socket(),
                "a file that is no socket has this path; move it away, or choose another path"
            );
            ensure!(
                file.has_recorded(&found),
                "another program uses this socket, or has left it behind; stop that program and remove the socket, or choose \
                 another path"
            );
            fs::remove_file(&file.path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&address)?;
        file.lock.set_len(0)?;
        file.lock.write_all_at(record_of(&file.path.symlink_metadata()?).as_bytes(), 0)?;
        file.lock.sync_all()?;
        // Nobody can connect before `listen`, so no client gets in under the permissions of the umask.
        if group.is_some() {
            std::os::unix::fs::lchown(&file.path, None, group)
                .context("cannot give the socket to its group; add the user of this process to that group")?;
        }
        fs::set_permissions(&file.path, Permissions::from_mode(mode.0))?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        Ok((file, socket.into()))
    }

    fn has_recorded(&self, socket: &Metadata) -> bool {
        let expected = record_of(socket);
        let mut record = vec![0; expected.len()];
        self.lock.read_exact_at(&mut record, 0).is_ok() && record == expected.as_bytes()
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let is_own = self.path.symlink_metadata().is_ok_and(|found| self.has_recorded(&found));
        // If the socket stays, the next start needs its record.
        if !is_own || fs::remove_file(&self.path).is_ok() {
            let _ = fs::remove_file(lock_path(&self.path));
        }
    }
}

fn lock_path(socket: &Path) -> PathBuf {
    socket.with_added_extension("lock")
}

/// Opens or creates a lock file, and locks it.
fn lock(path: &Path) -> anyhow::Result<File> {
    let foreign =
        || format!("{} belongs to another program; move it away, or choose another path", path.display());
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    let found = path.symlink_metadata().ok();
    ensure!(found.as_ref().is_none_or(Metadata::is_file), foreign());
    let file = options
        .create_new(found.is_none())
        .open(path)
        .context("its folder must exist, and this user must be allowed to write there")?;
    let is_locked = match file.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(error)) => return Err(error.into()),
    };
    // A process that was stopping may have removed the file since it was opened.
    let inode = file.metadata()?.ino();
    ensure!(
        is_locked && path.symlink_metadata().is_ok_and(|current| current.ino() == inode),
        "another node or sidecar listens there; stop it, or choose another path"
    );
    let mut record = Vec::new();
    (&file).take(RECORD_BYTES_MAX).read_to_end(&mut record)?;
    ensure!(record.is_empty() || record.starts_with(RECORD_PREFIX.as_bytes()), foreign());
    Ok(file)
}

/// A later file may get the same inode, but not the same time. The number of the device can change at a reboot.
fn record_of(socket: &Metadata) -> String {
    format!("{RECORD_PREFIX}{} {}.{}\n", socket.ino(), socket.mtime(), socket.mtime_nsec())
}

fn group_id(group: &str) -> anyhow::Result<Option<u32>> {
    if group.is_empty() {
        return Ok(None);
    }
    let id = group.parse().ok().or_else(|| {
        let groups = fs::read_to_string("/etc/group").ok()?;
        let line = groups.lines().find(|line| line.split(':').next() == Some(group))?;
        line.split(':').nth(2)?.parse().ok()
    });
    id.map(Some)
        .with_context(|| format!("/etc/group has no group {group}; correct the name, or give its number"))
}

impl Default for Mode {
    fn default() -> Self {
        Self(0o700)
    }
}

impl std::fmt::Display for Mode {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{:03o}", self.0)
    }
}

impl Serialize for Mode {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
