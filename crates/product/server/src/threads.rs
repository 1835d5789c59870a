//! The threads of a node: its workers, and a spare one that helps while a worker is stuck, and for a second after that.
//!
//! Each further worker costs wake-ups, so a small machine has only one. But a disk that hangs must not stop the node. So the
//! runtime has one more thread, and a task that blocks it. The runtime takes that thread for busy, and never wakes it.
//!
//! A watch thread sends empty tasks as probes. If a probe waits, it releases the spare thread. A probe also wakes an idle
//! worker, which then waits for the network in place of a stuck one.
//!
//! Invariant: a thread rests only after other threads have taken all its tasks.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle, Runtime};

/// The time between two probes, and the time limit of each.
const INTERVAL: Duration = Duration::from_millis(20);
/// The time between two looks at an idle node.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// A node is idle while its workers run for less than this between two looks.
const IDLE_WORK: Duration = Duration::from_millis(2);
/// The spare thread rests again after this many intervals without a stuck worker.
const CALM_INTERVALS: u32 = 50;
/// The time in which other threads must take the tasks of a thread that wants to rest.
const HAND_OVER: Duration = Duration::from_millis(5);

/// A runtime with a spare thread.
pub(crate) struct Threads {
    runtime: Runtime,
    spare: Arc<Spare>,
}

#[derive(Default)]
struct Spare {
    state: Mutex<State>,
    changed: Condvar,
    /// Whether the next idle thread must start the task that blocks.
    is_due: AtomicBool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// All threads run tasks.
    #[default]
    Working,
    /// The next idle thread rests.
    Wanted,
    Resting,
    /// The runtime ends.
    Over,
}

impl Threads {
    /// Starts the given number of workers. With 0, one processor is left for the kernel and for the threads of the disk.
    pub(crate) fn start(workers: usize) -> std::io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let workers = if workers > 0 { workers } else { (processors - 1).max(1) };
        let spare = Arc::new(Spare::default());
        let (of_hook, of_watch) = (Arc::clone(&spare), Arc::clone(&spare));
        let blocked = crate::machine_memory::blocked_threads();
        slipring_tasks::limit_blocked(blocked);
        slipring_tasks::note_spare_worker();
        let runtime = Builder::new_multi_thread()
            // The threads beyond the limit serve the requests that need no disk.
            .max_blocking_threads(blocked + blocked / 3)
            .thread_keep_alive(crate::machine_memory::idle_thread_time())
            .worker_threads(workers.saturating_add(1))
            .on_thread_park(move || of_hook.idle())
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        std::thread::Builder::new().name("watch".to_owned()).spawn(move || watch(&handle, &of_watch))?;
        Ok(Self { runtime, spare })
    }

    /// Runs a future on the calling thread until it ends.
    pub(crate) fn block_on<R>(&self, future: impl Future<Output = R>) -> R {
        self.runtime.block_on(future)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // The runtime waits for all its threads.
        *self.spare.state.lock() = State::Over;
        self.spare.changed.notify_all();
    }
}

impl Spare {
    /// Runs on each thread of the runtime before it waits for work.
    fn idle(self: &Arc<Self>) {
        if self.is_due.load(Ordering::Relaxed) && self.is_due.swap(false, Ordering::Relaxed) {
            let spare = Arc::clone(self);
            drop(tokio::spawn(async move { spare.rest() }));
        }
    }

    /// Blocks this thread until it is needed. If that fails, the watch thread asks again.
    fn rest(self: Arc<Self>) {
        match &mut *self.state.lock() {
            state @ State::Wanted => *state = State::Resting,
            _ => return,
        }
        // Other threads cannot take a task that has yielded here. This call puts such tasks into the queue.
        tokio::task::block_in_place(|| ());
        // Tasks leave the queue in their order, so it is empty when this one runs.
        let (emptied, is_empty) = mpsc::channel();
        drop(tokio::spawn(async move { emptied.send(()) }));
        // A worker keeps the task that it woke last to itself. So this one runs during the rest only if the call above has
        // passed the worker on to another thread. The rest would then have no effect.
        let spare = Arc::clone(&self);
        drop(tokio::spawn(async move { spare.set_needed(true) }));
        if is_empty.recv_timeout(HAND_OVER).is_ok() {
            self.changed.wait_while(&mut self.state.lock(), |state| *state == State::Resting);
        }
    }

    /// Whether this thread rests and all others wait for work. None is stuck then, and a probe would only wake one.
    fn are_others_idle(&self, runtime: &Handle) -> bool {
        let is_resting = *self.state.lock() == State::Resting;
        is_resting && progress(runtime).iter().filter(|thread| !thread.is_parked()).count() == 1
    }

    /// Releases the spare thread, or lets it rest soon. Returns `false` once the runtime ends.
    fn set_needed(&self, is_needed: bool) -> bool {
        let mut state = self.state.lock();
        match (*state, is_needed) {
            (State::Over, _) => return false,
            (_, true) => {
                *state = State::Working;
                self.changed.notify_all();
            }
            (State::Working, false) => {
                *state = State::Wanted;
                self.is_due.store(true, Ordering::Relaxed);
            }
            (State::Wanted | State::Resting, false) => {}
        }
        true
    }
}

/// Sends probes until the runtime ends.
fn watch(runtime: &Handle, spare: &Spare) {
    let (mut probe, mut needed_for) = (runtime.spawn(async {}), 0);
    let mut is_idle = false;
    while spare.set_needed(needed_for > 0) {
        let before = progress(runtime);
        std::thread::sleep(if is_idle { IDLE_INTERVAL } else { INTERVAL });
        let now = progress(runtime);
        let work: Duration =
            now.iter().zip(&before).map(|(now, before)| now.busy.saturating_sub(before.busy)).sum();
        // While the spare thread works, it also runs the probes.
        let is_stuck = |(now, before): (Progress, Progress)| now == before && !now.is_parked();
        let is_still_stuck = needed_for > 0 && now.into_iter().zip(before).any(is_stuck);
        let has_run = probe.is_finished();
        needed_for = if !has_run || is_still_stuck { CALM_INTERVALS } else { needed_for.saturating_sub(1) };
        let are_parked = spare.are_others_idle(runtime);
        is_idle = has_run && are_parked && work < IDLE_WORK;
        if has_run && !are_parked {
            probe = runtime.spawn(async {});
        }
    }
}

/// The counters of one thread.
#[derive(PartialEq, Eq)]
struct Progress {
    /// How often it has begun or ended to wait.
    waits: u64,
    /// Its time at work. A thread updates it after every few tasks.
    busy: Duration,
}

impl Progress {
    fn is_parked(&self) -> bool {
        self.waits % 2 == 1
    }
}

fn progress(runtime: &Handle) -> Vec<Progress> {
    let metrics = runtime.metrics();
    let of = |thread| Progress {
        waits: metrics.worker_park_unpark_count(thread),
        busy: metrics.worker_total_busy_duration(thread),
    };
    (0..metrics.num_workers()).map(of).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::task::{Context, Wake, Waker};
    use std::time::Instant;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    fn wait_until_resting(threads: &Threads) {
        let began = Instant::now();
        while *threads.spare.state.lock() != State::Resting {
            assert!(began.elapsed() < PATIENCE, "the spare thread does not rest");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn spare_thread_works_while_the_only_worker_is_stuck() {
        let threads = Threads::start(1).expect("threads");
        for _ in 0..2 {
            wait_until_resting(&threads);
            let ((free, freed), (report, reported)) = (channel(), channel());
            threads.runtime.spawn(async move {
                // The thread that gets stuck has woken this task last.
                tokio::spawn(async move { free.send(()) });
                report.send(slipring_tasks::access_disk(|| freed.recv_timeout(PATIENCE)))
            });
            assert_eq!(reported.recv(), Ok(Ok(())));
        }
    }

    #[test]
    fn idle_workers_get_no_probe() {
        let (threads, began) = (Threads::start(1).expect("threads"), Instant::now());
        let stay_asleep = || {
            let before = progress(threads.runtime.handle());
            std::thread::sleep(INTERVAL * 20);
            before == progress(threads.runtime.handle())
        };
        wait_until_resting(&threads);
        while !stay_asleep() {
            assert!(began.elapsed() < PATIENCE, "an idle worker keeps waking");
        }
    }

    struct Report(mpsc::Sender<()>);

    impl Wake for Report {
        fn wake(self: Arc<Self>) {
            self.0.send(()).expect("the test waits");
        }
    }

    #[test]
    fn resting_thread_keeps_no_task() {
        let runtime = Builder::new_multi_thread().worker_threads(2).build().expect("threads");
        let (spare, (report, reported)) = (Arc::new(Spare::default()), channel());
        spare.set_needed(false);
        let of_task = Arc::clone(&spare);
        runtime.spawn(async move {
            let yielded = Waker::from(Arc::new(Report(report.clone())));
            let step = std::pin::pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&yielded));
            assert!(step.is_pending());
            tokio::spawn(async move { report.send(()) });
            of_task.rest();
        });
        let reports = [reported.recv_timeout(PATIENCE), reported.recv_timeout(PATIENCE)];
        spare.set_needed(true);
        assert_eq!(reports, [Ok(()), Ok(())], "the task that yielded, and the one that was woken last");
    }
}
