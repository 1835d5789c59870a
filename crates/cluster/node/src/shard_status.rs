//! The status of the shards of strong buckets, from the reports of their replicas.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_accounts::current_caller;
use slipring_model::{BucketId, BucketPolicy, NodeId, limits};
use slipring_raft_host::Shards;
use slipring_ring::{Layout, NodeState};
use slipring_wire::{OwnShard, OwnStatus, ShardLoad};

use crate::status::BucketStatus;

/// From this size on, a shard is worth dividing among nodes that have none.
const LARGE_SHARD_BYTES: u64 = limits::SHARD_BYTES_DEFAULT / 4;

/// One shard of a strong bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardStatus {
    /// Its number.
    pub shard: u8,
    /// Its leader, if that node has answered.
    pub leader: Option<NodeId>,
    /// The highest term of its replicas.
    pub term: u64,
    /// The revision of its last change.
    pub revision: u64,
    /// The bytes of its keys and records.
    pub bytes: u64,
    /// The recent rate of its commands, including transactions across shards.
    pub commands_per_second: f64,
    /// The replicas that have answered.
    pub replicas: Vec<ReplicaStatus>,
}

/// One replica of a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its node.
    pub node: NodeId,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it has all records. If not, it fetches them from the leader.
    pub is_whole: bool,
    /// The number of committed entries that it has not applied.
    pub lag: u64,
}

/// The load and the growth of a strong bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StrongBucketStatus {
    /// The part of its recent commands that had keys in several shards, unless it was idle.
    pub spanning_share: Option<f64>,
    /// The size at which its shards split, if it has `shards=auto`.
    pub shard_bytes: Option<u64>,
    /// Whether its shards are splitting.
    pub is_splitting: bool,
    /// Whether it has a large shard while some nodes have none.
    pub needs_more_shards: bool,
    /// Present if a split is due, and waits because it would slow commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_split: Option<HeldSplitStatus>,
}

/// The commands for whose sake a split waits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldSplitStatus {
    /// Their share of all commands.
    pub straddling_share: f64,
    /// Some of their keys, with escapes for bytes other than printable ASCII. Empty unless the caller may read all keys.
    pub keys: Vec<String>,
    /// The value of `together` that would keep these keys in one shard, under the same condition.
    pub together: Option<String>,
}

/// Adds the reasons for which splits wait. Only then does a status ask the replicas for their samples.
pub(crate) async fn add_held_splits(shards: &Shards, layout: &Layout, buckets: &mut [BucketStatus]) {
    for status in buckets {
        let Some(((bucket, _), strong)) = layout.bucket_named(&status.name).zip(status.strong.as_mut())
        else {
            continue;
        };
        let is_large = status.shards.iter().any(|shard| shard.bytes > limits::SHARD_BYTES_DEFAULT);
        if !is_large || !layout.splits_with_care(bucket) || !layout.splits_by_size(bucket) {
            continue;
        }
        let may_read = current_caller().is_none_or(|caller| caller.reads_all(bucket));
        strong.held_split = shards.held_split(bucket).await.map(|held| HeldSplitStatus {
            straddling_share: held.straddling_share,
            keys: held.keys.iter().filter(|_| may_read).map(|key| key.escape_ascii().to_string()).collect(),
            together: held.together.filter(|_| may_read).map(String::from),
        });
    }
}

/// What the members have reported about each shard, by the id of its bucket and its number.
#[derive(Default)]
pub(crate) struct ShardReports<'r> {
    replicas: BTreeMap<(BucketId, u8), Vec<(NodeId, &'r OwnShard)>>,
    loads: BTreeMap<(BucketId, u8), ShardLoad>,
}

impl<'r> ShardReports<'r> {
    pub(crate) fn of(members: &BTreeMap<NodeId, &'r Option<OwnStatus>>) -> Self {
        let mut reports = Self::default();
        for (&node, &own) in members {
            let Some(own) = own else { continue };
            for replica in &own.shards {
                reports
                    .replicas
                    .entry((BucketId(replica.bucket), replica.shard))
                    .or_default()
                    .push((node, replica));
            }
            for load in &own.shard_loads {
                let sum = reports.loads.entry((BucketId(load.bucket), load.shard)).or_default();
                sum.within += load.within;
                sum.joined += load.joined;
                sum.spanning += load.spanning;
            }
        }
        reports
    }

    fn load(&self, bucket: BucketId, shard: u8) -> ShardLoad {
        self.loads.get(&(bucket, shard)).copied().unwrap_or_default()
    }

    /// The shards of a bucket. A quorum bucket has none.
    pub(crate) fn shards(&self, bucket: BucketId, policy: &BucketPolicy) -> Vec<ShardStatus> {
        let status = |shard| {
            let replicas = self.replicas.get(&(bucket, shard)).map(Vec::as_slice).unwrap_or_default();
            of_one(shard, replicas, self.load(bucket, shard))
        };
        (0..policy.shards.unwrap_or(0)).map(status).collect()
    }

    /// The status of a bucket with these shards. `None` for a quorum bucket.
    pub(crate) fn strong_bucket(
        &self,
        layout: &Layout,
        bucket: BucketId,
        shards: &[ShardStatus],
    ) -> Option<StrongBucketStatus> {
        let policy = &layout.buckets().get(&bucket)?.policy;
        let count = policy.shards?;
        let loads = (0..count).map(|shard| self.load(bucket, shard));
        let within: f64 = loads.clone().map(|load| load.within).sum();
        let spanning: f64 = loads.map(|load| load.spanning).sum();
        let shard_bytes = layout.shard_bytes(bucket);
        let is_large = shards.iter().any(|shard| shard.bytes >= LARGE_SHARD_BYTES);
        let may_split =
            shard_bytes.is_none() && layout.can_split(bucket) && layout.check_shard_split(bucket).is_ok();
        Some(StrongBucketStatus {
            spanning_share: (within + spanning > 0.0).then(|| spanning / (within + spanning)),
            shard_bytes,
            is_splitting: layout.split_stage(bucket).is_some(),
            needs_more_shards: is_large && may_split && leaves_nodes_empty(layout, bucket, count),
            held_split: None,
        })
    }
}

/// Whether a node that takes data has no replica of a bucket.
fn leaves_nodes_empty(layout: &Layout, bucket: BucketId, shards: u8) -> bool {
    let holders: Vec<_> = (0..shards).filter_map(|shard| layout.shard_holders(bucket, shard)).collect();
    let mut active = layout
        .nodes()
        .iter()
        .filter(|(_, entry)| entry.role.state == NodeState::Active && entry.role.weight > 0);
    active.any(|(node, _)| holders.iter().all(|holders| holders.of(*node).is_none()))
}

fn of_one(shard: u8, reports: &[(NodeId, &OwnShard)], load: ShardLoad) -> ShardStatus {
    let highest = |of: fn(&OwnShard) -> u64| reports.iter().map(|(_, own)| of(own)).max().unwrap_or(0);
    let (commit, latest) =
        (highest(|own| own.commit), reports.iter().map(|(_, own)| own).max_by_key(|own| own.applied));
    let leaders = reports.iter().filter(|(node, own)| own.leader == Some(*node));
    let replica = |(node, own): &(NodeId, &OwnShard)| ReplicaStatus {
        node: *node,
        is_voter: own.is_voter,
        is_whole: own.is_whole,
        lag: commit.saturating_sub(own.applied),
    };
    ShardStatus {
        shard,
        leader: leaders.max_by_key(|(_, own)| own.term).map(|(node, _)| *node),
        term: highest(|own| own.term),
        revision: latest.map_or(0, |own| own.revision),
        bytes: latest.map_or(0, |own| own.bytes),
        commands_per_second: load.within + load.joined,
        replicas: reports.iter().map(replica).collect(),
    }
}
