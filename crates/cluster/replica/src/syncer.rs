//! Forces writes to disk in groups: one sync serves every write before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::NodeId;
use slipring_storage::{Engine, Error};
use slipring_tasks::{WaitTimes, let_others_run};
use tokio::sync::{Notify, oneshot};

/// The sync of more bytes takes too long for a worker, even on a fast disk.
const BRIEF_SYNC_BYTES: u64 = 256 * 1024;

/// A request or task that waits until its writes are on disk.
#[derive(Debug)]
pub enum Waiter {
    /// A request, identified by its sender and the sender's number for it.
    Request {
        /// The sender. For a write that this node coordinates, it is this node.
        from: NodeId,
        /// The number that the sender gave the request.
        id: u64,
    },
    /// A task that a client waits for.
    Client(oneshot::Sender<()>),
    /// As `Client`, for writes that must never pass for a torn write, such as a vote. The sync also waits for the mark.
    Marked(oneshot::Sender<()>),
    /// A background task. It waits for the next sync with its mark, and does not cause one, because that would delay clients.
    Background(oneshot::Sender<()>),
}

impl Waiter {
    fn is_urgent(&self) -> bool {
        !matches!(self, Self::Background(_))
    }
}

/// How a node may wait for its disk.
#[derive(Clone, Debug)]
pub enum DiskWaits {
    /// On a separate thread, while requests go on. Only brief syncs run on the worker.
    OnThread,
    /// In the task itself. Simulated disks need this to repeat the order of events.
    Inline {
        /// The duration of a sync, in milliseconds. It may change at any time.
        delay_ms: Arc<AtomicU64>,
    },
}

/// The result of one sync, and the requests that waited for it.
#[derive(Debug)]
pub struct Synced {
    /// The requests, each with its sender.
    pub requests: Vec<(NodeId, u64)>,
    /// `Ok` if their writes are on disk.
    pub result: Result<(), Error>,
}

/// Collects waiters between two syncs.
#[derive(Debug)]
pub struct Syncer {
    waits: DiskWaits,
    waiting: Mutex<Vec<Waiter>>,
    wake: Notify,
    is_dirty: AtomicBool,
    /// Begins the interval, so that an idle node needs no timer.
    dirtied: Notify,
    /// Rises at the begin and at the end of each sync.
    steps: AtomicU64,
    /// The durations of the small syncs that clients have waited for.
    times: Arc<WaitTimes>,
}

impl Syncer {
    /// Creates a syncer that waits for the disk as `waits` says.
    #[must_use]
    pub fn new(waits: DiskWaits) -> Self {
        Self {
            waits,
            waiting: Mutex::default(),
            wake: Notify::new(),
            is_dirty: AtomicBool::new(false),
            dirtied: Notify::new(),
            steps: AtomicU64::new(0),
            times: Arc::default(),
        }
    }

    /// Notes a write, so that a sync follows within the interval.
    #[inline]
    pub fn mark_dirty(&self) {
        if !self.is_dirty.load(Ordering::SeqCst) {
            self.is_dirty.store(true, Ordering::SeqCst);
            self.dirtied.notify_one();
        }
    }

    /// Adds a waiter for the next sync.
    pub fn wait(&self, waiter: Waiter) {
        let is_urgent = waiter.is_urgent();
        self.waiting.lock().push(waiter);
        if is_urgent {
            self.wake.notify_one();
        } else {
            self.mark_dirty();
        }
    }

    /// Runs a short piece of work that waits for the disk.
    ///
    /// # Errors
    /// The errors of the work, or [`Error::Stopped`] if the process ends during it.
    pub async fn on_disk<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Error> {
        match &self.waits {
            DiskWaits::Inline { .. } => work(),
            DiskWaits::OnThread => match tokio::task::spawn_blocking(work).await {
                Ok(result) => result,
                Err(_) => Err(Error::Stopped("the process ended during the work".into())),
            },
        }
    }

    /// Syncs an engine as soon as a request or client waits for it. Without one, it syncs after `interval` if there
    /// were writes.
    ///
    /// Tasks get the result through their channel, which closes without a message if the sync fails.
    pub async fn next(&self, engine: &Arc<dyn Engine>, interval: Duration) -> Synced {
        tokio::select! {
            biased;
            () = self.urgent_waiter() => {}
            () = self.end_of_interval(interval) => {}
        }
        if matches!(self.waits, DiskWaits::OnThread) {
            // The sync may hold up this worker. So replies and entries leave first, and other shards join the sync.
            let_others_run().await;
        }
        // In this order, a background waiter that misses this sync begins the next interval.
        self.is_dirty.store(false, Ordering::SeqCst);
        let waiters = std::mem::take(&mut *self.waiting.lock());
        self.steps.fetch_add(1, Ordering::Relaxed);
        let result = self.sync(engine, &waiters).await;
        self.steps.fetch_add(1, Ordering::Relaxed);
        let mut requests = Vec::with_capacity(waiters.len());
        for waiter in waiters {
            match waiter {
                Waiter::Request { from, id } => requests.push((from, id)),
                // The task may have ended, so a failed send is fine.
                Waiter::Client(done) | Waiter::Marked(done) | Waiter::Background(done) if result.is_ok() => {
                    _ = done.send(());
                }
                Waiter::Client(_) | Waiter::Marked(_) | Waiter::Background(_) => {}
            }
        }
        Synced { requests, result }
    }

    /// A number for the sync that is under way, if there is one.
    pub fn under_way(&self) -> Option<u64> {
        Some(self.steps.load(Ordering::Relaxed)).filter(|steps| steps % 2 == 1)
    }

    async fn urgent_waiter(&self) {
        while !self.waiting.lock().iter().any(Waiter::is_urgent) {
            self.wake.notified().await;
        }
    }

    async fn end_of_interval(&self, interval: Duration) {
        while !self.is_dirty.load(Ordering::SeqCst) {
            self.dirtied.notified().await;
        }
        tokio::time::sleep(interval).await;
    }

    async fn sync(&self, engine: &Arc<dyn Engine>, waiters: &[Waiter]) -> Result<(), Error> {
        if let DiskWaits::Inline { delay_ms } = &self.waits {
            match delay_ms.load(Ordering::Relaxed) {
                0 => {}
                delay => tokio::time::sleep(Duration::from_millis(delay)).await,
            }
        }
        let engine = Arc::clone(engine);
        if waiters.iter().any(|waiter| matches!(waiter, Waiter::Marked(_) | Waiter::Background(_))) {
            return self.on_disk(move || engine.sync_marked()).await;
        }
        if waiters.is_empty() || engine.unsynced_bytes() > BRIEF_SYNC_BYTES {
            return self.on_disk(move || engine.sync()).await;
        }
        if let Some(result) = self.times.run_if_brief(|| engine.sync()) {
            return result;
        }
        let times = Arc::clone(&self.times);
        self.on_disk(move || times.measure(|| engine.sync())).await
    }
}
