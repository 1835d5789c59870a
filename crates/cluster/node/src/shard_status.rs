//! The status of the shards of strong buckets, from the reports of their replicas.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slipring_model::{BucketId, NodeId, limits};
use slipring_ring::{Layout, NodeState};
use slipring_wire::{OwnShard, OwnStatus, ShardLoad};

use crate::BucketStatus;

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

/// The loads that all nodes have reported, by the number of the database and of the shard.
#[derive(Default)]
pub(crate) struct ShardLoads(BTreeMap<(u32, u8), ShardLoad>);

impl ShardLoads {
    pub(crate) fn add<'l>(&mut self, layout: &Layout, loads: impl Iterator<Item = &'l ShardLoad>) {
        for load in loads.filter(|load| !layout.is_hidden(BucketId(load.bucket))) {
            let sum =
                self.0.entry((layout.databases().number_of(BucketId(load.bucket)), load.shard)).or_default();
            sum.within += load.within;
            sum.joined += load.joined;
            sum.spanning += load.spanning;
        }
    }

    /// Adds the rates to the JSON of a bucket, if that is strong. Programs can build a [`ShardStatus`], so it gets no new field.
    pub(crate) fn describe(&self, number: u32, bucket: &mut Value) {
        let Some(shards) = bucket.get_mut("shards").and_then(Value::as_array_mut) else { return };
        let (mut within, mut spanning) = (0.0, 0.0);
        for (shard, fields) in (0..).zip(shards.iter_mut().filter_map(Value::as_object_mut)) {
            let load = self.0.get(&(number, shard)).copied().unwrap_or_default();
            fields.insert("commands_per_second".to_owned(), json!(load.within + load.joined));
            within += load.within;
            spanning += load.spanning;
        }
        if let Some(fields) = bucket.as_object_mut() {
            let share = (within + spanning > 0.0).then(|| spanning / (within + spanning));
            fields.insert("spanning_share".to_owned(), json!(share));
        }
    }
}

/// The settings and the advice about the growth of each strong bucket, by the number of its database.
#[derive(Default)]
pub(crate) struct Growth(BTreeMap<u32, Value>);

impl Growth {
    pub(crate) fn of(layout: &Layout, buckets: &[BucketStatus]) -> Self {
        let describe = |status: &BucketStatus| {
            let (bucket, entry) =
                layout.bucket_named(&status.name).filter(|(_, entry)| entry.policy.is_strong())?;
            let shard_bytes = layout.shard_bytes(bucket);
            let is_large = status.shards.iter().any(|shard| shard.bytes >= LARGE_SHARD_BYTES);
            let may_split = shard_bytes.is_none()
                && entry.policy.service == "kv"
                && layout.check_shard_split(bucket).is_ok();
            let fields = json!({
                "shard_bytes": shard_bytes,
                "is_splitting": layout.split_stage(bucket).is_some(),
                "needs_more_shards": is_large && may_split && leaves_nodes_empty(layout, bucket, status.shards.len() as u8),
            });
            Some((status.number, fields))
        };
        Self(buckets.iter().filter_map(describe).collect())
    }

    pub(crate) fn describe(&self, number: u32, bucket: &mut Value) {
        if let Some((fields, Value::Object(more))) = bucket.as_object_mut().zip(self.0.get(&number)) {
            fields.extend(more.clone());
        }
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

/// The shards of each strong bucket.
pub(crate) fn of_all(
    layout: &Layout,
    told: &BTreeMap<NodeId, &Option<OwnStatus>>,
) -> BTreeMap<BucketId, Vec<ShardStatus>> {
    let mut reports: BTreeMap<(u32, u8), Vec<(NodeId, &OwnShard)>> = BTreeMap::new();
    for (node, own) in told
        .iter()
        .flat_map(|(node, own)| own.iter().flat_map(|own| &own.shards).map(move |own| (*node, own)))
    {
        reports.entry((own.bucket, own.shard)).or_default().push((node, own));
    }
    let mut all: BTreeMap<BucketId, Vec<ShardStatus>> = BTreeMap::new();
    for (bucket, shard, _) in layout.shards() {
        all.entry(bucket)
            .or_default()
            .push(of_one(shard, &reports.remove(&(bucket.0, shard)).unwrap_or_default()));
    }
    all
}

fn of_one(shard: u8, reports: &[(NodeId, &OwnShard)]) -> ShardStatus {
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
        replicas: reports.iter().map(replica).collect(),
    }
}
