//! The state that all parts of the application share on one node.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_catalog::Catalog;
use slipring_model::{BucketId, BucketPolicy, NodeId};
use slipring_node::Node;
use slipring_service::Service;

use crate::dropped::DroppedUploads;
use crate::holder::Holder;
use crate::ledger::Tally;
use crate::metrics::Metrics;
use crate::peers::Peers;
use crate::pins::Pins;

pub(crate) struct BlobHost {
    pub(crate) node: Node,
    pub(crate) peers: Peers,
    pub(crate) holder: Holder,
    pub(crate) metrics: Metrics,
    pub(crate) dropped: DroppedUploads,
    pub(crate) pins: Pins,
    /// See `Settings::repair_after`.
    pub(crate) repair_after: Duration,
    /// The results that are not in the audit log yet.
    pub(crate) findings: Mutex<BTreeMap<NodeId, Tally>>,
}

impl BlobHost {
    /// The buckets of blobs, with their names.
    pub(crate) fn buckets(&self) -> Vec<(BucketId, String)> {
        let layout = self.node.layout();
        let ours = layout.buckets().iter().filter(|(_, entry)| is_of_blobs(&entry.policy));
        ours.map(|(id, entry)| (*id, entry.name.to_string())).collect()
    }

    /// Those of them that this node leads. It does their background work.
    pub(crate) fn led(&self) -> Vec<(BucketId, String)> {
        let mut buckets = self.buckets();
        let shards = if buckets.is_empty() { Vec::new() } else { self.node.shards() };
        buckets.retain(|(id, _)| {
            shards.iter().any(|shard| shard.bucket == id.0 && shard.leader == Some(self.node.id()))
        });
        buckets
    }

    pub(crate) fn draw(&self) -> u64 {
        u64::from_le_bytes(self.node.random())
    }

    pub(crate) fn find(&self, of: NodeId, found: Tally) {
        for (result, count) in [("passed", found.passed), ("failed", found.failed), ("absent", found.absent)]
        {
            self.metrics.audits.get_or_create(&[("result", result)]).inc_by(count);
        }
        self.findings.lock().entry(of).or_default().add(found);
    }
}

fn is_of_blobs(policy: &BucketPolicy) -> bool {
    policy.service == Catalog::NAME && policy.shards == Some(1)
}
