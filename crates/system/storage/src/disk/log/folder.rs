//! The files of the WAL, and their names. Every change of them goes through this module.
//!
//! Invariant: a new file has a higher number than all others, whatever their kind.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

#[cfg(test)]
use super::tests::power::{Step, observe};
use crate::Error;
use crate::files::{make_directory, sync_entries};

/// What a file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Batches. The salt is random, so no client can store a value that passes for a batch after a reuse.
    Segment { salt: u32 },
    /// A segment that is still being written ahead.
    Spare,
    /// Raft entries that were moved out of old segments.
    Entries,
    /// The locations of all Raft entries at a flush.
    Index,
}

/// The name of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) number: u64,
    pub(super) kind: Kind,
}

impl Name {
    pub(super) fn is_segment(self) -> bool {
        matches!(self.kind, Kind::Segment { .. })
    }

    fn parse(text: &str) -> Option<Self> {
        let (number, rest) = text.split_at_checked(16)?;
        let kind = match rest {
            ".spare" => Kind::Spare,
            ".entries" => Kind::Entries,
            ".index" => Kind::Index,
            _ => {
                let salt = rest.strip_prefix('-')?.strip_suffix(".seg")?;
                Kind::Segment { salt: u32::from_str_radix(salt, 16).ok()? }
            }
        };
        Some(Self { number: number.parse().ok()?, kind })
    }
}

/// The folder of the WAL.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    next_number: AtomicU64,
}

impl Folder {
    /// Opens the folder, and creates it if there is none.
    pub(super) fn at(path: PathBuf) -> Result<Self, Error> {
        make_directory(&path)?;
        let mut folder = Self { path, next_number: AtomicU64::new(1) };
        if let Some(newest) = folder.names()?.last() {
            folder.next_number = AtomicU64::new(newest.number + 1);
        }
        Ok(folder)
    }

    /// All files, the oldest first.
    pub(super) fn names(&self) -> Result<Vec<Name>, Error> {
        let failed = |error: io::Error| Error::io(&self.path, &error);
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path).map_err(failed)? {
            names.extend(entry.map_err(failed)?.file_name().to_str().and_then(Name::parse));
        }
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn new_name(&self, kind: Kind) -> Name {
        Name { number: self.next_number.fetch_add(1, Ordering::Relaxed), kind }
    }

    pub(super) fn path_of(&self, Name { number, kind }: Name) -> PathBuf {
        self.path.join(match kind {
            Kind::Segment { salt } => format!("{number:016}-{salt:08x}.seg"),
            Kind::Spare => format!("{number:016}.spare"),
            Kind::Entries => format!("{number:016}.entries"),
            Kind::Index => format!("{number:016}.index"),
        })
    }

    /// The length of a file; 0 if it is gone.
    pub(super) fn length_of(&self, name: Name) -> u64 {
        self.path_of(name).metadata().map_or(0, |found| found.len())
    }

    pub(super) fn open(&self, name: Name) -> Result<LogFile, Error> {
        let path = self.path_of(name);
        match File::options().read(true).write(true).open(&path) {
            Ok(file) => Ok(LogFile { name, path, file }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(damaged(&path, "it is gone")),
            Err(error) => Err(Error::io(&path, &error)),
        }
    }

    /// Creates a file, and lets `fill` write it. Removes the file if that fails, because it may have filled the disk.
    pub(super) fn create(
        &self,
        kind: Kind,
        fill: impl FnOnce(&LogFile) -> Result<(), Error>,
    ) -> Result<LogFile, Error> {
        let name = self.new_name(kind);
        let path = self.path_of(name);
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
        let file = LogFile { name, file: file.map_err(|error| Error::io(&path, &error))?, path };
        fill(&file).inspect_err(|_| drop(self.remove(name)))?;
        Ok(file)
    }

    pub(super) fn rename(&self, file: LogFile, name: Name) -> Result<LogFile, Error> {
        let path = self.path_of(name);
        std::fs::rename(&file.path, &path).map_err(|error| file.failure(&error))?;
        #[cfg(test)]
        observe(Step::Changed);
        Ok(LogFile { name, path, ..file })
    }

    pub(super) fn remove(&self, name: Name) -> Result<(), Error> {
        let path = self.path_of(name);
        std::fs::remove_file(&path).map_err(|error| Error::io(&path, &error))?;
        #[cfg(test)]
        observe(Step::Changed);
        Ok(())
    }

    /// Syncs the names of all files.
    pub(super) fn sync(&self) -> Result<(), Error> {
        sync_entries(&self.path)?;
        #[cfg(test)]
        observe(Step::SyncedNames);
        Ok(())
    }
}

/// An open file of the WAL.
pub(super) struct LogFile {
    pub(super) name: Name,
    pub(super) path: PathBuf,
    pub(super) file: File,
}

impl LogFile {
    pub(super) fn length(&self) -> Result<u64, Error> {
        Ok(self.file.metadata().map_err(|error| self.failure(&error))?.len())
    }

    pub(super) fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| self.failure(&error))?;
        Ok(bytes)
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_all_at(bytes, offset).map_err(|error| self.failure(&error))?;
        #[cfg(test)]
        observe(Step::Changed);
        Ok(())
    }

    pub(super) fn truncate(&self, length: u64) -> Result<(), Error> {
        self.file.set_len(length).map_err(|error| self.failure(&error))?;
        #[cfg(test)]
        observe(Step::Changed);
        Ok(())
    }

    pub(super) fn sync(&self) -> Result<(), Error> {
        self.file.sync_data().map_err(|error| self.failure(&error))?;
        #[cfg(test)]
        observe(Step::Synced(&self.path));
        Ok(())
    }

    pub(super) fn failure(&self, error: &io::Error) -> Error {
        Error::io(&self.path, error)
    }
}

pub(super) fn damaged(place: &Path, detail: &str) -> Error {
    Error::Damaged { place: place.display().to_string(), detail: detail.to_owned() }
}
