//! The clients of this node that wait for a change of keys. The leaders of shards wake them by their numbers.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring_service::keyspace::Waiter;
use tokio::sync::Notify;

#[derive(Clone, Default)]
pub(crate) struct WakeUps(Arc<Mutex<BTreeMap<u64, Arc<Notify>>>>);

/// Receives the wake-ups of one waiter, until it is dropped.
pub struct WakeUp {
    /// The waiter, for its requests.
    pub waiter: Waiter,
    notify: Arc<Notify>,
    all: WakeUps,
}

impl WakeUps {
    pub(crate) fn add(&self, waiter: Waiter) -> WakeUp {
        let notify = Arc::clone(self.0.lock().entry(waiter.number).or_default());
        WakeUp { waiter, notify, all: self.clone() }
    }

    /// Returns `false` if the client waits no more.
    pub(crate) fn wake(&self, number: u64) -> bool {
        self.0.lock().get(&number).map(|notify| notify.notify_one()).is_some()
    }
}

impl WakeUp {
    /// Returns after the next wake-up, also one that has come since the last call.
    pub async fn next(&self) {
        self.notify.notified().await;
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.waiter.number);
    }
}
