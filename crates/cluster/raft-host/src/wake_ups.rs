//! The clients of this node that wait for a change of keys. The leaders of shards wake them by their numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use slipring_service::keyspace::Waiter;
use tokio::sync::Notify;

/// Tells the leader of the key with this name to wake the next waiter.
type PassOn = Box<dyn Fn(Bytes) + Send>;

#[derive(Clone, Default)]
pub(crate) struct WakeUps(Arc<Mutex<BTreeMap<u64, Waiting>>>);

#[derive(Default)]
struct Waiting {
    notify: Arc<Notify>,
    /// Present if it waits in several shards. Each may wake it, but it takes data from only one.
    pass_on: Option<PassOn>,
    /// The names of the keys that have woken it then. It passes these wake-ups on when it leaves.
    woken_by: BTreeSet<Bytes>,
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

    /// Notes that a client that takes data away waits in several shards.
    pub(crate) fn spread(&self, number: u64, pass_on: PassOn) {
        if let Some(waiting) = self.0.lock().get_mut(&number) {
            waiting.pass_on = Some(pass_on);
        }
    }

    /// Wakes a client for a change of the key with this name. Returns `false` if the client waits no more.
    pub(crate) fn wake(&self, number: u64, name: &[u8]) -> bool {
        let mut all = self.0.lock();
        let Some(waiting) = all.get_mut(&number) else { return false };
        if waiting.pass_on.is_some() {
            waiting.woken_by.insert(Bytes::copy_from_slice(name));
        }
        waiting.notify.notify_one();
        true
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
        let waiting = self.all.0.lock().remove(&self.waiter.number);
        if let Some(Waiting { pass_on: Some(pass_on), woken_by, .. }) = waiting {
            woken_by.into_iter().for_each(pass_on);
        }
    }
}
