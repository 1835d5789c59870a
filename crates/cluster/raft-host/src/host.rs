//! The parts of a node that all its shards use.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::de::DeserializeOwned;
use slipring_model::{Error, NodeId};
use slipring_requests::{LocalNode, Requests};
use slipring_wire::{Reply, Request, Unanswered};

use crate::generations::Generations;
use crate::lead_observer::ObserveLead;
use crate::message::{Body, ShardId, encode};
use crate::metrics::Metrics;
use crate::outbox::Outbox;
use crate::seen_time::SeenTime;
use crate::sizes::ShardSizes;
use crate::wake_ups::WakeUps;

pub(crate) struct ShardHost {
    pub(crate) local: LocalNode,
    /// Set before the first shard exists. The requests are created after the repair, which needs the shards.
    pub(crate) requests: OnceLock<Arc<Requests>>,
    /// Set before the first shard exists, if a service has alarms.
    pub(crate) observe_lead: OnceLock<ObserveLead>,
    pub(crate) metrics: Metrics,
    pub(crate) generations: Generations,
    /// The entries that the logs of one bucket keep.
    pub(crate) log_entries: u64,
    /// The number of the next job.
    pub(crate) next_job: AtomicU64,
    pub(crate) wake_ups: WakeUps,
    pub(crate) sizes: ShardSizes,
    pub(crate) seen_time: SeenTime,
    pub(crate) is_stopping: AtomicBool,
}

impl ShardHost {
    pub(crate) fn requests(&self) -> &Requests {
        self.requests.get().expect("shards exist only after their start")
    }

    /// Queues a message that has no answer. Returns `false` if it will never leave.
    pub(crate) fn send(&self, to: NodeId, shard: ShardId, body: &Body) -> bool {
        let mut outbox = Outbox::new(&self.local.routing.load());
        outbox.push(self, to, shard, body);
        outbox.send(&self.local).is_empty()
    }

    /// Asks another node.
    pub(crate) async fn ask<A: DeserializeOwned>(
        &self,
        (to, shard): (NodeId, ShardId),
        body: &Body,
        patience: Duration,
    ) -> Result<A, Error> {
        const SILENT: &str = "a replica of the shard did not answer in time; try again";
        match self.local.peering.request(to, Request::Shard(encode(&(shard, body))), patience).await {
            Some(Reply::Executed(answer)) => {
                postcard::from_bytes(&answer).map_err(|_| Error::unavailable(SILENT))
            }
            other => Err(other.map_or(Unanswered::Silent, Unanswered::of).or(SILENT)),
        }
    }
}
