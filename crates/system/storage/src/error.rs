//! Storage errors, each with its remedy.

use std::io;
use std::path::Path;

use thiserror::Error;

use crate::open_files::{is_passing, lacks_files};

/// Why a store failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Error {
    /// Stored bytes are corrupt. None of them is served.
    #[error(
        "{place} is damaged: {detail}; move the node's directory away and let it join as a new node; restore a backup only if the cluster has no other node"
    )]
    Damaged {
        /// The file, directory or record.
        place: String,
        /// The symptom.
        detail: String,
    },
    /// The data directory has content but no node identity. Either the identity was lost, or no node has used
    /// the directory.
    #[error(
        "{place}/{found} is there and no identity of a node (meta.redb is missing or empty), so the cluster of its data is \
         unknown; if a node used this directory, move it away, start with an empty one and --join MEMBER --spare, then \
         `slipring replace OLD_ID --by NEW_ID`; restore a backup only if the cluster has no other node; if no node used \
         it, name an empty directory with --data"
    )]
    NoIdentity {
        /// The data directory.
        place: String,
        /// The name of one entry in it.
        found: String,
    },
    /// The records belong to another node than the identity next to them.
    #[error(
        "the records in {place} belong to another node than its meta.redb; restore the matching pair, or move the \
         directory away and join as a new node with an empty one"
    )]
    ForeignRecords {
        /// The data directory.
        place: String,
    },
    /// A later release has written the directory. Nothing changed.
    #[error(
        "{place} has format {format}, which is newer than this release: it reads formats up to {}; start the release that \
         wrote it, or a later one; nothing was changed",
        crate::format_numbers::NEWEST_FORMAT
    )]
    NewerFormat {
        /// The data directory.
        place: String,
        /// Its format.
        format: u32,
    },
    /// The file that names the format has no valid number. Nothing changed.
    #[error(
        "{place} names no format; write into it the number that the same file has on another node of the same release, \
         such as {}; nothing was changed",
        crate::format_numbers::NEWEST_FORMAT
    )]
    UnknownFormat {
        /// The file.
        place: String,
    },
    /// The directory has an earlier format, and its disk has no room for the migration.
    #[error(
        "the migration of {place} needs {} MiB of free space, and its disk has {} MiB; free space, or copy the \
         directory to a larger disk, and start again; no data is lost",
        needed.div_ceil(1 << 20),
        free >> 20
    )]
    NoRoomToMigrate {
        /// The data directory.
        place: String,
        /// The free bytes that the migration needs.
        needed: u64,
        /// The free bytes.
        free: u64,
    },
    /// The process may not write into the directory. Nothing changed.
    #[error(
        "cannot write to {place}: {detail}; mount it writable, run the node as its owner, or name another directory with \
         --data; nothing was changed"
    )]
    ReadOnly {
        /// The directory or the file.
        place: String,
        /// The system's message.
        detail: String,
    },
    /// The directory is sealed, and the caller has no disk key. Nothing changed.
    #[error("the data next to {place} is encrypted; name the key with --disk-key-file; nothing was changed")]
    Sealed {
        /// The file with the sealed data key.
        place: String,
    },
    /// The disk key does not fit. Nothing changed.
    #[error(
        "the disk key does not open {place}; name the key that this data was encrypted with, or the new one after \
         `slipring key rotate`; nothing was changed"
    )]
    WrongKey {
        /// The file with the sealed data key.
        place: String,
    },
    /// The directory has data that is not sealed, and the caller has a disk key. Nothing changed.
    #[error(
        "the data in {place} is not encrypted, and cannot be later; start without a disk key, or let the node join again \
         with an empty directory and `slipring replace OLD_ID --by NEW_ID`; nothing was changed"
    )]
    NotSealed {
        /// The data directory.
        place: String,
    },
    /// The disk is full. The outcome of the write is unknown until there is room again: some of its bytes may
    /// be on disk. Until then the engine refuses writes.
    #[error("the disk that holds {place} is full; reads continue, and writes resume once there is room")]
    Full {
        /// The directory.
        place: String,
    },
    /// An earlier write found the disk full, so this one was not attempted.
    #[error(
        "the disk that holds {place} is full; nothing was done; reads continue, and writes resume once there is room"
    )]
    NoRoom {
        /// The directory.
        place: String,
    },
    /// Too many writes wait for the disk, so this one was not attempted.
    #[error("too many writes wait for the disk that holds {place}; nothing was done: try again later")]
    Overloaded {
        /// The directory.
        place: String,
    },
    /// The system had no free file during a write. The outcome is unknown until files are free again. Until
    /// then the engine refuses writes.
    #[error(
        "no file is free for {place}; reads continue, and writes resume once there is one: raise the limit of open files"
    )]
    NoFiles {
        /// The directory.
        place: String,
    },
    /// An earlier write failed, so the files are no longer reliable for writes.
    #[error("writing has stopped: {0}; restart the node once the cause is gone")]
    Stopped(String),
    /// Another process uses the directory.
    #[error("{place} is in use by another process; stop that one, or give this node a directory of its own")]
    InUse {
        /// The directory.
        place: String,
    },
    /// The system interrupted a write. The outcome is unknown until the store has been reopened. Until then
    /// the engine refuses writes.
    #[error(
        "the system interrupted a write to {place} ({detail}); reads continue, and writes resume shortly: try again"
    )]
    Interrupted {
        /// The directory.
        place: String,
        /// The system's message.
        detail: String,
    },
    /// The system refuses temporarily, for another reason than a lack of files. Nothing changed.
    #[error("{place}: {detail}; nothing was done: try again")]
    Refused {
        /// The file or directory.
        place: String,
        /// The system's message.
        detail: String,
    },
    /// The system has no free file. Nothing changed.
    #[error(
        "{place}: {detail}; try again, and raise the limit of open files of the process or of the machine"
    )]
    Busy {
        /// The file or directory.
        place: String,
        /// The system's message.
        detail: String,
    },
    /// The system refused. The outcome of a write is unknown.
    #[error("{place}: {detail}")]
    Io {
        /// The file or directory.
        place: String,
        /// The system's message.
        detail: String,
    },
}

impl Error {
    /// Whether the store accepts writes again by itself once the cause is over.
    #[must_use]
    pub fn passes(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::NoFiles { .. } | Self::Interrupted { .. })
            || self.was_not_tried()
    }

    /// Whether nothing changed because of a temporary shortage.
    #[must_use]
    pub fn was_not_tried(&self) -> bool {
        matches!(
            self,
            Self::NoRoom { .. } | Self::Overloaded { .. } | Self::Busy { .. } | Self::Refused { .. }
        )
    }

    /// An error of the operating system about `place`.
    #[must_use]
    pub fn io(place: &Path, error: &io::Error) -> Self {
        let place = place.display().to_string();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { place },
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                Self::Damaged { place, detail: error.to_string() }
            }
            _ if lacks_files(error) => Self::Busy { place, detail: error.to_string() },
            _ if is_passing(error) => Self::Refused { place, detail: error.to_string() },
            _ => Self::Io { place, detail: error.to_string() },
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn lack_of_files_asks_for_a_higher_limit() {
        let told = |code: Errno| {
            let error = io::Error::from_raw_os_error(code.raw_os_error());
            let refusal = Error::io(Path::new("/data"), &error);
            assert!(refusal.passes() && refusal.was_not_tried(), "{refusal}");
            refusal.to_string()
        };
        for code in [Errno::MFILE, Errno::NFILE] {
            assert!(told(code).contains("raise the limit of open files"), "{code:?}");
        }
        for code in [Errno::INTR, Errno::AGAIN] {
            assert!(told(code).ends_with("; nothing was done: try again"), "{code:?}: {}", told(code));
        }
    }
}
