//! Runs blocking work so that the other tasks of the same thread go on.

use std::cell::Cell;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Work on this many bytes takes about 5 ms: they are copied, and perhaps written to a disk.
pub const LARGE_BYTES: usize = 4 * 1024 * 1024;

/// With this many threads blocked, the node refuses requests that would block another one. The runtime has 512 such threads, and
/// without a free one it runs no task at all.
pub const BLOCKED_MAX: usize = 384;

/// The limit in force, which is lower with little memory.
static BLOCKED_LIMIT: AtomicUsize = AtomicUsize::new(BLOCKED_MAX);

/// The number of blocked threads. Other threads run their tasks.
static BLOCKED: AtomicUsize = AtomicUsize::new(0);

/// How often a thread looks whether another one has finished its access to the disk. This takes about 30 us.
const DISK_SPINS: usize = 1000;

/// The number of threads that access a disk and keep their tasks.
static AT_DISK: AtomicUsize = AtomicUsize::new(0);

/// An access to a disk is slow if it takes longer than this. To pass on the tasks of a thread takes about a tenth.
const SLOW_ACCESS: Duration = Duration::from_micros(250);
/// A slow access counts as much as this many fast ones.
const SLOW_WEIGHT: u8 = 4;
/// From this score on, a disk is slow. A single slow access does not reach it, because the system may have paused the thread.
const SLOW_SCORE: u8 = 3 * SLOW_WEIGHT;

/// The score of the last accesses to disks.
static SLOWNESS: Slowness = Slowness(AtomicU8::new(0));

/// Whether a thread works on a large value while another one runs its tasks.
static IS_APART: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// During a [`DiskSeries`] of this thread: whether other threads can take all its tasks already.
    static ARE_TASKS_FREE: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs work on a value of this size. Work on a large value blocks no other task of the thread.
///
/// Of several large values at once, only one has this advantage. A thread for each of them would take the processors from
/// all other requests.
#[inline(always)]
pub fn run_for<R>(bytes: usize, work: impl FnOnce() -> R) -> R {
    if bytes < LARGE_BYTES { work() } else { run_large(work) }
}

#[cold]
fn run_large<R>(work: impl FnOnce() -> R) -> R {
    run_erased(work, run_apart)
}

fn run_apart(work: &mut dyn FnMut()) {
    if IS_APART.swap(true, Ordering::Relaxed) {
        return work();
    }
    let _apart = Apart;
    hand_off_tasks(work);
}

/// Lets `runner` call `work` once. The runner is not generic, so its code is compiled once for all callers.
fn run_erased<R>(work: impl FnOnce() -> R, runner: fn(&mut dyn FnMut())) -> R {
    let mut work = Some(work);
    let mut result = None;
    runner(&mut || result = work.take().map(|work| work()));
    result.expect("the runner calls the work once")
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
    run_erased(work, hand_off_tasks)
}

/// Whether work in [`block_in_place`] may wait for other tasks of this thread's runtime.
#[must_use]
pub fn may_wait_in_place() -> bool {
    is_one_of_many_workers() && !is_crowded()
}

/// Waits for a future within [`block_in_place`]. It uses no timer of the runtime, so it also ends while that shuts down.
pub fn wait_in_place<F: Future>(future: F, patience: Duration) -> Option<F::Output> {
    let deadline = Instant::now() + patience;
    let thread = std::thread::current();
    let waker = Waker::from(Arc::new(Unpark(thread)));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        std::thread::park_timeout(deadline.checked_duration_since(Instant::now())?);
    }
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn hand_off_tasks(work: &mut dyn FnMut()) {
    if is_one_of_many_workers() {
        BLOCKED.fetch_add(1, Ordering::Relaxed);
        let _blocked = Blocked;
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

// Inside a generic function, each caller would compile a task type of its own.
fn spawn_empty_task() {
    drop(tokio::spawn(async {}));
}

/// Whether this thread runs tasks, and other threads can take them. A program that embeds a node may call it from a thread of
/// its own, which has no tasks.
fn is_one_of_many_workers() -> bool {
    tokio::runtime::worker_index().is_some()
        && Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Runs a short access to a disk, which usually takes microseconds: less than passing on the tasks of the thread.
///
/// If recent accesses were slow, the thread passes on its tasks. A disk can also hang without a warning. So one thread of the
/// runtime, which may be a spare one, never keeps its tasks. It waits a moment for the others, and otherwise passes them on.
pub fn access_disk<R>(access: impl FnOnce() -> R) -> R {
    let access = || {
        let began = Instant::now();
        let result = access();
        SLOWNESS.note(began.elapsed());
        result
    };
    if SLOWNESS.is_high() {
        return block_in_place(access);
    }
    keep_tasks(access)
}

/// Runs an access on this thread, in such a way that another one can take its tasks if the disk hangs.
pub(crate) fn keep_tasks<R>(access: impl FnOnce() -> R) -> R {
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
    if ARE_TASKS_FREE.get() != Some(true) && is_one_of_many_workers() {
        // No other thread can take the task that this one woke last, even if the disk hangs. An empty task takes its place.
        spawn_empty_task();
        ARE_TASKS_FREE.set(ARE_TASKS_FREE.get().map(|_| true));
    }
    access()
}

/// While this exists, [`access_disk`] frees the tasks of the thread only once. That wakes an idle thread, which costs more than most accesses.
///
/// So a task that is woken during the series may wait for as long as the disk hangs. Only tasks that need the disk may be woken.
pub struct DiskSeries(PhantomData<*const ()>);

impl DiskSeries {
    /// Begins a series on this thread.
    #[must_use]
    #[inline]
    pub fn begin() -> Self {
        ARE_TASKS_FREE.set(Some(false));
        Self(PhantomData)
    }
}

impl Drop for DiskSeries {
    #[inline]
    fn drop(&mut self) {
        ARE_TASKS_FREE.set(None);
    }
}

/// A score that slow accesses raise and fast ones lower. Two threads may lose an update, which only delays a change.
struct Slowness(AtomicU8);

impl Slowness {
    fn is_high(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= SLOW_SCORE
    }

    fn note(&self, took: Duration) {
        let before = self.0.load(Ordering::Relaxed);
        let now = if took > SLOW_ACCESS {
            (before + SLOW_WEIGHT).min(2 * SLOW_SCORE)
        } else {
            before.saturating_sub(1)
        };
        if now != before {
            self.0.store(now, Ordering::Relaxed);
        }
    }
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

/// Lowers the limit of blocked threads, because each thread takes memory.
pub fn limit_blocked(threads: usize) {
    BLOCKED_LIMIT.fetch_min(threads, Ordering::Relaxed);
}

/// Whether the limit of blocked threads is reached, for example because a disk hangs.
#[must_use]
pub fn is_crowded() -> bool {
    BLOCKED.load(Ordering::Relaxed) >= BLOCKED_LIMIT.load(Ordering::Relaxed)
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

    #[test]
    fn series_of_accesses_frees_the_tasks_once() {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
        let counts = runtime.spawn(async {
            // The only worker runs this task, so each empty one stays alive.
            let empty_tasks = || {
                let alive = || Handle::current().metrics().num_alive_tasks();
                let before = alive();
                for _ in 0..3 {
                    SLOWNESS.0.store(0, Ordering::Relaxed);
                    access_disk(|| ());
                }
                alive() - before
            };
            let in_series = || {
                let _series = DiskSeries::begin();
                empty_tasks()
            };
            [empty_tasks(), in_series(), in_series(), empty_tasks()]
        });
        assert_eq!(runtime.block_on(counts).expect("no panic"), [3, 1, 1, 3]);
    }

    #[test]
    fn disk_is_slow_only_while_many_accesses_are() {
        let slowness = Slowness(AtomicU8::new(0));
        let mut after = |slow_of_twenty: u32| {
            (0..200)
                .for_each(|at| slowness.note(SLOW_ACCESS * 2 * u32::from(at % 20 >= 20 - slow_of_twenty)));
            slowness.is_high()
        };
        assert_eq!([1, 6, 20, 0, 2].map(&mut after), [false, true, true, false, false]);
    }
}
