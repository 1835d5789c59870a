//! The operations of a client on single keys of a strong bucket.

use std::collections::BTreeMap;
use std::ops::Range;

use slipring_model::Position;

use super::{COLD_KEYS, COUNTER, COUNTERS, Client, HOT_KEYS, TTL_MS, counter_key, register_key};
use crate::history::{Action, BucketKind, Outcome};

/// The strong bucket in a history. It has the number of this kind, and keeps all its promises.
pub(crate) const STRONG: BucketKind = BucketKind::Fsync;
/// Registers that are read much more often than written, so that their values reach their time.
const LEASES: usize = 4;
/// The commands of a pipeline whose order is checked.
const ORDERED_PIPELINE: Range<usize> = 2..7;
/// A client sends this many ordered pipelines in a row, so that they overlap with those of other clients.
const BURST: usize = 4;
/// Ordered pipelines move to new keys this often, because each unknown outcome on their keys doubles the checker's search.
const KEY_PERIOD_MS: u64 = 250;

impl Client {
    /// Performs one operation on the strong bucket, or a pipeline of them.
    pub(crate) async fn use_strong_bucket(&mut self) {
        let pipelines = self.redis.is_some() && self.workload.has_pipelines();
        match self.rng.u8(..10) {
            0 | 1 if pipelines => self.send_pipeline(STRONG).await,
            2 | 3 => {
                let key = counter_key(self.rng.usize(..COUNTERS));
                self.count(STRONG, key).await;
            }
            4 | 5 => self.use_lease().await,
            6 | 7 if pipelines => {
                for _ in 0..BURST {
                    if self.workload.is_open() {
                        self.send_ordered_pipeline().await;
                    }
                }
            }
            _ => {
                let keys = if self.rng.bool() { HOT_KEYS } else { HOT_KEYS + COLD_KEYS };
                let key = register_key(self.rng.usize(..keys));
                self.compare(STRONG, key).await;
            }
        }
    }

    /// Sends a pipeline of reads and writes on three keys of one shard. All clients use the same keys at a time.
    async fn send_ordered_pipeline(&mut self) {
        let Some(shards) = self.shard_count(STRONG) else { return };
        let period = self.workload.journal.now_ms() / KEY_PERIOD_MS;
        let shard = (period % u64::from(shards)) as u8;
        let key = |name: &str| {
            let mut keys = (0_u32..).map(|number| format!("{name}-{period}-{number}"));
            keys.find(|key| Position::of(key.as_bytes()).shard(shards) == shard).expect("each shard has keys")
        };
        let mut actions = Vec::new();
        for _ in 0..self.rng.usize(ORDERED_PIPELINE) {
            let register = key(if self.rng.bool() { "left" } else { "right" });
            actions.push(match self.rng.u8(..12) {
                0..4 => (register, Action::Get),
                4 => (register, Action::Delete),
                5 => (register, Action::CompareAndSet { expected: None, value: self.fresh_value() }),
                6 | 7 => (key(COUNTER), Action::Add(self.rng.i64(1..10))),
                8 => (key(COUNTER), Action::Total),
                _ => (register, Action::Set { value: self.fresh_value(), expires_at: None }),
            });
        }
        let first = self.workload.history.next_number();
        self.workload.ordered_pipelines.lock().push(first..first + actions.len());
        self.workload.journal.count("ordered pipelines", 1);
        self.perform_all(STRONG, &actions).await;
    }

    /// Returns `None` unless the node knows the bucket as a strong one.
    fn shard_count(&self, bucket: BucketKind) -> Option<u8> {
        self.node.layout().buckets().get(&bucket.id())?.policy.shards
    }

    /// In a strong bucket, keeps the keys of one shard. The runs of `transactions` cover commands across shards.
    pub(super) fn keep_one_shard(&mut self, bucket: BucketKind, actions: &mut BTreeMap<String, Action>) {
        let Some(shards) = self.shard_count(bucket) else { return };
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
