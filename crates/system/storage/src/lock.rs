//! A lock on a file, which keeps other nodes away from the data.

use std::fs::{File, TryLockError};
use std::time::Duration;

/// The number of further attempts to lock a file, and the pause before each.
const RETRIES: u32 = 50;
const PAUSE: Duration = Duration::from_millis(10);

/// An exclusive lock. It ends when this is dropped, or when the process ends for any reason.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Lock {
    /// Locks a file. Its last holder may be closing its files just now, so one refusal is not final.
    pub(crate) fn take(file: File) -> Result<Self, TryLockError> {
        for _ in 0..RETRIES {
            match file.try_lock() {
                Err(TryLockError::WouldBlock) => std::thread::sleep(PAUSE),
                locked => return locked.map(|()| Self(file)),
            }
        }
        file.try_lock().map(|()| Self(file))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a child process that is starting shares all open files, and with them their locks.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_ends_although_its_file_is_shared() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let open = || File::open(file.path()).expect("opened");
        let lock = Lock::take(open()).expect("locked");
        let _of_child = lock.0.try_clone().expect("shared");
        assert!(matches!(Lock::take(open()), Err(TryLockError::WouldBlock)));
        drop(lock);
        assert!(open().try_lock().is_ok());
    }
}
