//! The clients of this node that wait for a change of keys. The leaders of shards wake them by their numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::Position;
use slipring_service::keyspace::Waiter;
use tokio::sync::Notify;

use crate::message::Body;
use crate::queues::Event;
use crate::shard::BucketShards;

#[derive(Clone, Default)]
pub(crate) struct WakeUps(Arc<Mutex<BTreeMap<u64, Waiting>>>);

#[derive(Default)]
struct Waiting {
    notify: Arc<Notify>,
    /// Present if it waits in several shards. Each may wake it, but it takes data from only one.
    shards: Option<BucketShards>,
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
    pub(crate) fn spread(&self, number: u64, shards: &BucketShards) {
        if let Some(waiting) = self.0.lock().get_mut(&number) {
            waiting.shards = Some(Arc::clone(shards));
        }
    }

    /// Wakes a client for a change of the key with this name. Returns `false` if the client waits no more.
    pub(crate) fn wake(&self, number: u64, name: &[u8]) -> bool {
        let mut all = self.0.lock();
        let Some(waiting) = all.get_mut(&number) else { return false };
        if waiting.shards.is_some() {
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
        let Some(Waiting { shards: Some(shards), woken_by, .. }) = waiting else { return };
        for name in woken_by {
            if let Some(shard) = shards.get(usize::from(Position::of(&name).shard(shards.len() as u8))) {
                shard.tell_leader(Event::Unwoken(name.clone()), &Body::Unwoken { name });
            }
        }
    }
}
