//! The operations of a client on single keys of a strong bucket.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use slipring_model::Position;

use super::{COLD_KEYS, COUNTERS, Client, HOT_KEYS, TTL_MS, counter_key, register_key};
use crate::history::{Action, BucketKind, Outcome};

/// The strong bucket in a history. It has the number of this kind, and keeps all its promises.
pub(crate) const STRONG: BucketKind = BucketKind::Fsync;
/// Registers that are read much more often than written, so that their values reach their time.
const LEASES: usize = 4;

impl Client {
    /// Performs one operation on the strong bucket, or a pipeline of them.
    pub(crate) async fn use_strong_bucket(&mut self) {
        let pipelines = self.redis.is_some() && self.workload.pipelines.load(Ordering::Relaxed);
        match self.rng.u8(..10) {
            0 | 1 if pipelines => self.send_pipeline(STRONG).await,
            2 | 3 => {
                let key = counter_key(self.rng.usize(..COUNTERS));
                self.count(STRONG, key).await;
            }
            4 | 5 => self.use_lease().await,
            _ => {
                let keys = if self.rng.bool() { HOT_KEYS } else { HOT_KEYS + COLD_KEYS };
                let key = register_key(self.rng.usize(..keys));
                self.compare(STRONG, key).await;
            }
        }
    }

    /// In a strong bucket, the keys of one command need one shard.
    pub(super) fn keep_one_shard(&mut self, bucket: BucketKind, actions: &mut BTreeMap<String, Action>) {
        let layout = self.node.layout();
        let Some(shards) = layout.buckets().get(&bucket.id()).and_then(|entry| entry.policy.shards()) else {
            return;
        };
        let shard = self.rng.u8(..shards);
        actions.retain(|key, _| Position::of(key.as_bytes()).shard(shards) == shard);
    }

    /// Reads a value with a time to live. If there is none, sometimes writes the next one.
    async fn use_lease(&mut self) {
        let key = format!("lease-{}", self.rng.usize(..LEASES));
        if self.act(STRONG, key.clone(), Action::Get).await == Outcome::Found(None) && self.rng.u8(..4) == 0 {
            let expires_at = Some(self.workload.journal.now_ms() + self.rng.u64(TTL_MS));
            let value = self.fresh_value();
            self.act(STRONG, key, Action::Set { value, expires_at }).await;
        }
    }
}
