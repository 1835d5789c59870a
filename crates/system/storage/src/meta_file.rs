//! The meta store's file. If a write finds the disk full, it frees the ballast and tries again.
//!
//! Invariant: a failed sync is never repeated. The system may have dropped the bytes, and would report success the next time.

use std::fs::{OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use crate::Error;
use crate::ballast::Ballast;
use crate::lock::Lock;

/// A file locked by this process.
#[derive(Debug)]
pub(crate) struct MetaFile<F = FileBackend> {
    file: F,
    ballast: Ballast,
    _lock: Lock,
}

impl MetaFile {
    /// Opens the file, and creates it if there is none.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
        let file = file.map_err(|error| Error::io(path, &error))?;
        let shared = file.try_clone().map_err(|error| Error::io(path, &error))?;
        let lock = Lock::take(shared).map_err(|error| match error {
            TryLockError::WouldBlock => Error::InUse { place: path.display().to_string() },
            TryLockError::Error(error) => Error::io(path, &error),
        })?;
        // After a failed sync, the system may keep bytes that the disk lacks. This drops them, so that reads ask the disk.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        let file = FileBackend::new(file);
        Ok(Self { file, ballast: Ballast::of(path.parent().unwrap_or(Path::new("."))), _lock: lock })
    }
}

fn is_full(error: &BackendError) -> bool {
    matches!(error, BackendError::Io(error) if error.kind() == io::ErrorKind::StorageFull)
}

impl<F> MetaFile<F> {
    fn on_ballast(&self, write: impl Fn() -> Result<(), BackendError>) -> Result<(), BackendError> {
        match write() {
            Err(error) if is_full(&error) && self.ballast.release() => write(),
            written => written,
        }
    }
}

impl<F: StorageBackend> StorageBackend for MetaFile<F> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.on_ballast(|| self.file.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data().inspect_err(|error| {
            // The store refuses all further writes. The next start needs the room.
            if is_full(error) {
                self.ballast.release();
            }
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.on_ballast(|| self.file.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use redb::backends::InMemoryBackend;

    use super::*;
    use crate::MetaStore;

    /// A file. If the flag is set, its next sync finds the disk full.
    #[derive(Debug)]
    struct FailsOnce(InMemoryBackend, Arc<AtomicBool>);

    impl StorageBackend for FailsOnce {
        fn len(&self) -> Result<u64, BackendError> {
            self.0.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.0.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.0.set_len(len)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            if self.1.swap(false, Ordering::Relaxed) {
                Err(io::Error::from(io::ErrorKind::StorageFull).into())
            } else {
                Ok(())
            }
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.0.write(offset, data)
        }
    }

    #[test]
    fn failed_sync_fails_its_commit_and_all_later_ones() {
        let (folder, fails) = (tempfile::tempdir().expect("a folder"), Arc::new(AtomicBool::new(false)));
        let ballast = Ballast::of(folder.path());
        ballast.keep();
        let file = FailsOnce(InMemoryBackend::new(), Arc::clone(&fails));
        let lock = Lock::take(tempfile::tempfile().expect("a file")).expect("locked");
        let store = MetaStore::with_backend(MetaFile { file, ballast: ballast.clone(), _lock: lock })
            .expect("opened");
        store.put(&[("vote", b"1")]).expect("committed");
        fails.store(true, Ordering::Relaxed);
        assert!(matches!(store.put(&[("vote", b"2")]), Err(Error::Full { .. })));
        assert!(store.put(&[("vote", b"3")]).is_err());
        assert!(!ballast.release(), "the next start has its room");
    }
}
