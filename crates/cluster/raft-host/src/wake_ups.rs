//! The clients of this node that wait for a change of keys. The leaders of shards wake them by their numbers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use slipring_service::keyspace::Waiter;
use tokio::sync::Notify;

/// Tells the leader of the key with this name to wake the next waiter, and to keep no command waiting for this one.
pub(crate) type PassOn = Box<dyn FnOnce(Bytes) + Send>;

#[derive(Clone, Default)]
pub(crate) struct WakeUps(Arc<Mutex<BTreeMap<u64, Waiting>>>);

#[derive(Default)]
struct Waiting {
    notify: Arc<Notify>,
    /// Whether the client waits in several shards. Each may wake it, but it takes data from only one.
    is_spread: bool,
    /// The names of the keys whose wake-ups it may not have used. It passes these on when it leaves.
    unused: BTreeMap<Bytes, PassOn>,
}

/// Receives the wake-ups of one waiter, until it is dropped.
pub struct WakeUp {
    /// The waiter, for its requests.
    pub waiter: Waiter,
    notify: Arc<Notify>,
    all: WakeUps,
}

impl WakeUps {
    pub(crate) fn add(&self, waiter: Waiter) -> WakeUp {
        let notify = Arc::clone(&self.0.lock().entry(waiter.number).or_default().notify);
        WakeUp { waiter, notify, all: self.clone() }
    }

    /// Notes that a client waits in several shards.
    pub(crate) fn spread(&self, number: u64) {
        if let Some(waiting) = self.0.lock().get_mut(&number) {
            waiting.is_spread = true;
        }
    }

    /// Wakes a client for a change of the key with this name. Returns `false` if the client waits no more.
    pub(crate) fn wake(&self, number: u64, name: &[u8], pass_on: PassOn) -> bool {
        let mut all = self.0.lock();
        let Some(waiting) = all.get_mut(&number) else { return false };
        waiting.unused.insert(Bytes::copy_from_slice(name), pass_on);
        waiting.notify.notify_one();
        true
    }
}

impl WakeUp {
    /// Returns after the next wake-up, also one that has come since the last call. The caller must then ask again.
    pub async fn next(&self) {
        self.notify.notified().await;
        if let Some(waiting) =
            self.all.0.lock().get_mut(&self.waiter.number).filter(|waiting| !waiting.is_spread)
        {
            waiting.unused.clear();
        }
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        let waiting = self.all.0.lock().remove(&self.waiter.number);
        for (name, pass_on) in waiting.into_iter().flat_map(|waiting| waiting.unused) {
            pass_on(name);
        }
    }
}
