//! Estimates the cost of a split. A bucket with the default `shard_bytes` does not split while that would slow its commands, unless a
//! disk is filling up.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{NodeId, Space, Together};
use slipring_ring::GROWTH_LEVEL;
use slipring_tasks::join_all;

use crate::key_usage::SampledUsage;
use crate::message::Body;
use crate::shard::Shard;

const QUESTION_PATIENCE: Duration = Duration::from_secs(1);
/// A shard is not what fills a disk while this many like it would fit into the free space.
const FREE_SPACE_FACTOR: u64 = 16;

/// What one node, or all holders of a bucket, know about the cost and the need of a split.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SplitCost {
    usage: SampledUsage,
    needs_room: bool,
}

/// Why a split that is due waits.
pub struct HeldSplit {
    /// The share of the sampled commands that would span shards.
    pub straddling_share: f64,
    /// Some keys of the commands that would span shards.
    pub keys: Vec<Bytes>,
    /// The rules that would keep those keys in one shard.
    pub together: Option<Together>,
}

impl SplitCost {
    /// This node's part. A former leader still has its samples.
    pub(crate) fn of_replica(shard: &Shard) -> Self {
        let local = &shard.host.local;
        let bytes = shard.own().map_or(0, |own| own.bytes);
        Self {
            usage: shard.load.usage(local.now()),
            needs_room: needs_room(local.stores.disk.space(), bytes),
        }
    }

    /// Asks all holders. `None` if one of them does not answer, or if a held upgrade forbids the question.
    pub(crate) async fn of_bucket(shards: &[Arc<Shard>]) -> Option<Self> {
        if !shards.first()?.host.local.view().layout.has_used(GROWTH_LEVEL) {
            return None;
        }
        let replicas =
            shards.iter().flat_map(|shard| shard.holder_nodes().into_iter().map(move |node| (shard, node)));
        let mut sum = Self::default();
        for cost in join_all(replicas.map(|(shard, node)| ask(shard, node)).collect::<Vec<_>>()).await {
            let cost = cost?;
            sum.usage.add(cost.usage);
            sum.needs_room |= cost.needs_room;
        }
        Some(sum)
    }

    pub(crate) fn allows_split(&self) -> bool {
        self.needs_room || self.usage.is_conclusive() && self.usage.harmful_share().is_none()
    }

    /// Why the split waits, if it does. `present` contains the bucket's current rules.
    pub(crate) fn held_split(&self, present: &Together) -> Option<HeldSplit> {
        Some(HeldSplit {
            straddling_share: self.usage.harmful_share().filter(|_| !self.needs_room)?,
            keys: self.usage.usual_keys(),
            together: self.usage.suggested_rules(present),
        })
    }
}

async fn ask(shard: &Shard, node: NodeId) -> Option<SplitCost> {
    if node == shard.host.local.me {
        return Some(SplitCost::of_replica(shard));
    }
    shard.host.ask((node, shard.id), &Body::SplitCost, QUESTION_PATIENCE).await.ok()
}

/// Whether a disk is at least half full, and a shard of this size contributes noticeably to that.
fn needs_room(Space { used, free, .. }: Space, shard_bytes: u64) -> bool {
    used >= free && shard_bytes >= free / FREE_SPACE_FACTOR
}

#[cfg(test)]
mod tests {
    use slipring_model::Room;

    use super::*;

    #[test]
    fn only_a_shard_that_fills_a_disk_splits_at_any_cost() {
        let needs = |used, free, bytes| {
            needs_room(Space { room: Room::Ample, used, free, limit: 0, reserve: 0 }, bytes)
        };
        assert!(needs(500, 500, 400));
        assert!(!needs(499, 501, 499));
        assert!(!needs(600, 400, 2), "other files fill the disk");
    }
}
