//! Locks that are usually free, but sometimes held for as long as a large value is written.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use crate::{block_in_place, is_crowded};

/// The time that a thread waits for a lock before it passes on its other tasks.
const SHORT_WAIT: Duration = Duration::from_millis(1);
/// The number of times that a request waits for a lock, and the length of each wait.
///
/// Only a disk that hangs, or a service that does not return, holds a lock through all the waits.
/// A pause of the whole process costs a single wait.
const LONG_WAITS: (u32, Duration) = (8, Duration::from_millis(250));

/// Locks a mutex. If that takes long, other threads run this thread's tasks until then.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock_for(SHORT_WAIT).unwrap_or_else(|| block_in_place(|| mutex.lock()))
}

/// Locks a mutex as [`lock`] does, for a request. Returns `None` if its holder seems stuck, or if it would take long and too many
/// threads are blocked already.
pub fn lock_unless_crowded<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    let soon = mutex.try_lock_for(SHORT_WAIT);
    soon.or_else(|| {
        if is_crowded() {
            None
        } else {
            block_in_place(|| (0..LONG_WAITS.0).find_map(|_| mutex.try_lock_for(LONG_WAITS.1)))
        }
    })
}

/// Locks for reading, in the same way as [`lock`].
pub fn lock_shared<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.try_read_for(SHORT_WAIT).unwrap_or_else(|| block_in_place(|| lock.read()))
}
