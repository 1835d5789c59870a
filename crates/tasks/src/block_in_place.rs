//! Runs blocking work so that the other tasks of the same thread go on.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Work on so many bytes takes about 5 ms: they are copied, and perhaps written to a disk.
pub const LARGE_BYTES: usize = 4 * 1024 * 1024;

/// With so many threads blocked, the node refuses requests that would block another one. The runtime has 512 such threads, and
/// without a free one it runs no task at all.
pub const BLOCKED_MAX: usize = 384;

/// The number of blocked threads. Other threads run their tasks.
static BLOCKED: AtomicUsize = AtomicUsize::new(0);

/// How often a thread looks whether another one has finished its access to the disk. This takes about 30 us.
const DISK_SPINS: usize = 1000;

/// The number of threads that access a disk and keep their tasks.
static AT_DISK: AtomicUsize = AtomicUsize::new(0);

/// Whether a thread works on a large value while another one runs its tasks.
static IS_APART: AtomicBool = AtomicBool::new(false);

/// Runs work on a value of this size. Work on a large value blocks no other task of the thread.
///
/// Of several large values at once, only one has this advantage. A thread for each of them would take the processors from
/// all other requests.
#[inline]
pub fn run_for<R>(bytes: usize, work: impl FnOnce() -> R) -> R {
    if bytes < LARGE_BYTES { work() } else { run_large(work) }
}

#[cold]
fn run_large<R>(work: impl FnOnce() -> R) -> R {
    if IS_APART.swap(true, Ordering::Relaxed) {
        return work();
    }
    let _apart = Apart;
    block_in_place(work)
}

/// Lets the next large value have a thread apart, also after a panic.
struct Apart;

impl Drop for Apart {
    fn drop(&mut self) {
        IS_APART.store(false, Ordering::Relaxed);
    }
}

/// Runs work that waits for a disk or takes more than some milliseconds. Other threads run this thread's tasks until it
/// ends.
///
/// In a runtime with one thread, as in simulations, the work runs directly.
pub fn block_in_place<R>(work: impl FnOnce() -> R) -> R {
    let has_others =
        Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread);
    // A program that embeds a node may call it from a thread of its own, which has no tasks to pass on.
    if has_others && tokio::runtime::worker_index().is_some() {
        BLOCKED.fetch_add(1, Ordering::Relaxed);
        let _blocked = Blocked;
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Runs a short access to a disk, which usually takes microseconds: less than passing on the tasks of the thread.
///
/// A disk can hang. So one thread of the runtime never keeps its tasks during an access. It waits a moment for the others
/// to finish theirs, and otherwise passes on its tasks.
pub fn access_disk<R>(access: impl FnOnce() -> R) -> R {
    let keeps_tasks = AT_DISK.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed).is_ok() || {
        let others = threads().saturating_sub(1);
        let enter =
            || AT_DISK.try_update(Ordering::Relaxed, Ordering::Relaxed, |at| (at < others).then_some(at + 1));
        let spins = if others > 0 { DISK_SPINS } else { 0 };
        (0..spins).any(|_| enter().inspect_err(|_| std::hint::spin_loop()).is_ok())
    };
    if !keeps_tasks {
        return block_in_place(access);
    }
    let _at_disk = AtDisk;
    access()
}

/// The number of threads that run tasks, or 0 outside of a runtime.
fn threads() -> usize {
    Handle::try_current().map_or(0, |handle| handle.metrics().num_workers())
}

/// Counts one access less when it ends, also after a panic.
struct AtDisk;

impl Drop for AtDisk {
    fn drop(&mut self) {
        AT_DISK.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether [`BLOCKED_MAX`] threads are blocked, for example because a disk hangs.
#[must_use]
pub fn is_crowded() -> bool {
    BLOCKED.load(Ordering::Relaxed) >= BLOCKED_MAX
}

/// Counts one thread less when its work ends, also after a panic.
struct Blocked;

impl Drop for Blocked {
    fn drop(&mut self) {
        BLOCKED.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_value_at_a_time_has_a_thread_apart() {
        let is_apart = || IS_APART.load(Ordering::Relaxed);
        assert!(!run_for(LARGE_BYTES - 1, is_apart));
        assert!(run_for(LARGE_BYTES, is_apart) && !is_apart());
        let second = || run_for(LARGE_BYTES, || ());
        assert!(run_for(LARGE_BYTES, || (second(), is_apart()).1), "the end of a second one changes nothing");
        let panicked = std::panic::catch_unwind(|| run_for(LARGE_BYTES, || panic!("planted")));
        assert!(panicked.is_err() && !is_apart());
    }
}
