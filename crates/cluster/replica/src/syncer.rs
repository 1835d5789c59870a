//! Forces writes to disk in groups: one sync serves every write before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::NodeId;
use slipring_storage::{Engine, Error};
use tokio::sync::{Notify, oneshot};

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
    /// A background task. It waits for the next sync and does not cause one, because that would delay clients.
    Background(oneshot::Sender<()>),
}

/// How a node may wait for its disk.
#[derive(Clone, Debug)]
pub enum DiskWaits {
    /// On a separate thread, while requests go on.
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
    /// Rises at the begin and at the end of each sync.
    steps: AtomicU64,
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
            steps: AtomicU64::new(0),
        }
    }

    /// Notes a write, so that the next interval ends with a sync.
    pub fn mark_dirty(&self) {
        self.is_dirty.store(true, Ordering::Release);
    }

    /// Adds a waiter for the next sync.
    pub fn wait(&self, waiter: Waiter) {
        let is_urgent = !matches!(waiter, Waiter::Background(_));
        self.waiting.lock().push(waiter);
        if is_urgent {
            self.wake.notify_one();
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
        let waiters = loop {
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = tokio::time::sleep(interval) => {}
            }
            let waiters = std::mem::take(&mut *self.waiting.lock());
            let was_dirty = self.is_dirty.swap(false, Ordering::AcqRel);
            if was_dirty || !waiters.is_empty() {
                break waiters;
            }
        };
        self.steps.fetch_add(1, Ordering::Relaxed);
        let result = self.sync(Arc::clone(engine)).await;
        self.steps.fetch_add(1, Ordering::Relaxed);
        let mut requests = Vec::with_capacity(waiters.len());
        for waiter in waiters {
            match waiter {
                Waiter::Request { from, id } => requests.push((from, id)),
                // The task may have ended, so a failed send is fine.
                Waiter::Client(done) | Waiter::Background(done) if result.is_ok() => drop(done.send(())),
                Waiter::Client(_) | Waiter::Background(_) => {}
            }
        }
        Synced { requests, result }
    }

    /// A number for the sync that is under way, if there is one.
    pub fn under_way(&self) -> Option<u64> {
        Some(self.steps.load(Ordering::Relaxed)).filter(|steps| steps % 2 == 1)
    }

    async fn sync(&self, engine: Arc<dyn Engine>) -> Result<(), Error> {
        if let DiskWaits::Inline { delay_ms } = &self.waits {
            match delay_ms.load(Ordering::Relaxed) {
                0 => {}
                delay => tokio::time::sleep(Duration::from_millis(delay)).await,
            }
        }
        self.on_disk(move || engine.sync()).await
    }
}
