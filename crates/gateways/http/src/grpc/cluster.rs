//! The status of the cluster as this node sees it, and the layout document.

use std::collections::BTreeMap;

use slipring_model::{BucketId, NodeId, PartitionId, Room, Space};
use slipring_node::{BucketStatus, Node, NodeStatus, OwnLag, OwnLoad, OwnStatus, ReplicaStatus, ShardStatus};
use slipring_ring::{Addresses, Layout, TableId};
use tonic::{Request, Response, Status};

use super::buckets::described;
use super::deadline::Deadline;
use super::failure::{UNCHANGED, check_observer};
use super::generated::v1;

/// The service `slipring.v1.Cluster`.
pub(super) struct Cluster(pub(super) Node);

#[tonic::async_trait]
impl v1::ClusterService for Cluster {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        check_observer()?;
        let late = "the deadline of the call passed before every member answered; allow at least one second";
        let asking = Deadline::of(request.metadata())?.within(self.0.status(), UNCHANGED, late);
        let status = asking.await?;
        Ok(Response::new(v1::StatusResponse {
            cluster: status.cluster.to_string(),
            node: status.node.to_string(),
            epoch: status.epoch,
            partitions: status.partitions.into(),
            nodes: status.nodes.into_iter().map(node).collect(),
            buckets: status.buckets.into_iter().map(bucket).collect(),
            layout_leader: status.layout_group.layout_leader.map(|leader| leader.to_string()),
            layout_voters: status.layout_group.layout_voters.iter().map(NodeId::to_string).collect(),
            clocks_agree: status.clocks_agree,
            moving: status.moving,
            under_replicated: status.under_replicated,
            rival: status.rival,
        }))
    }

    async fn layout(
        &self,
        _request: Request<v1::LayoutRequest>,
    ) -> Result<Response<v1::LayoutResponse>, Status> {
        check_observer()?;
        Ok(Response::new(layout(&self.0.layout())))
    }
}

fn node(node: NodeStatus) -> v1::NodeStatus {
    v1::NodeStatus {
        id: node.id.to_string(),
        addresses: Some(addresses(&node.addresses)),
        zone: node.zone,
        weight: node.weight,
        incarnation: node.incarnation,
        is_connected: node.is_connected,
        own: node.own.map(own),
        clock_ahead_ms: node.clock_ahead_ms,
    }
}

fn own(own: OwnStatus) -> v1::OwnStatus {
    v1::OwnStatus {
        epoch: own.epoch,
        replicas: own.replicas,
        primaries: own.primaries,
        keys: own.keys,
        hints: own.hints,
        in_flight: own.in_flight,
        disk: Some(space(own.disk)),
        memory: Some(space(own.memory)),
        tombstones: own.tombstones,
        purge_waits_for: own.purge_waits_for.iter().map(NodeId::to_string).collect(),
        lags: own.lags.into_iter().map(lag).collect(),
        load: own.load.map(load),
    }
}

fn lag(lag: OwnLag) -> v1::OwnLag {
    let OwnLag {
        bucket,
        member,
        lag_ms,
        keys,
        partitions,
        compared,
        clock_ahead_ms,
        holds_up_purge,
        problem,
    } = lag;
    v1::OwnLag { bucket, member, lag_ms, keys, partitions, compared, clock_ahead_ms, holds_up_purge, problem }
}

fn load(OwnLoad { at_ms, reads, writes, rejected, unknown }: OwnLoad) -> v1::OwnLoad {
    v1::OwnLoad { at_ms, reads, writes, rejected, unknown }
}

fn space(space: Space) -> v1::Space {
    let Space { room, used, free, limit, reserve } = space;
    let room = match room {
        Room::Ample => v1::Room::Ample,
        Room::Scarce => v1::Room::Scarce,
        Room::Spent => v1::Room::Spent,
    };
    v1::Space {
        room: room.into(),
        used,
        free: (free != u64::MAX).then_some(free),
        limit: (limit != 0).then_some(limit),
        reserve,
    }
}

fn bucket(bucket: BucketStatus) -> v1::BucketStatus {
    let described = described(bucket.number, bucket.name, &bucket.policy);
    let shards = bucket.shards.into_iter().map(shard).collect();
    v1::BucketStatus { bucket: Some(described), copies: bucket.copies.into(), shards }
}

fn shard(shard: ShardStatus) -> v1::ShardStatus {
    let replica = |ReplicaStatus { node, is_voter, is_whole, lag, .. }| v1::ReplicaStatus {
        node: node.to_string(),
        is_voter,
        is_whole,
        lag,
    };
    v1::ShardStatus {
        shard: shard.shard.into(),
        leader: shard.leader.map(|leader| leader.to_string()),
        term: shard.term,
        revision: shard.revision,
        bytes: shard.bytes,
        replicas: shard.replicas.into_iter().map(replica).collect(),
    }
}

fn addresses(addresses: &Addresses) -> v1::Addresses {
    let Addresses { peer, redis, http, redis_cluster, name } = addresses.clone();
    v1::Addresses { peer, redis, http, redis_cluster, name }
}

fn layout(layout: &Layout) -> v1::LayoutResponse {
    let places: BTreeMap<NodeId, u32> = layout.nodes().keys().copied().zip(0..).collect();
    let nodes = layout.nodes().iter().map(|(id, entry)| v1::LayoutNode {
        id: id.to_string(),
        addresses: Some(addresses(&entry.addresses)),
        zone: entry.role.zone.clone(),
        weight: entry.role.weight,
    });
    let buckets = layout.visible_buckets().map(|(id, entry)| {
        described(layout.databases().number_of(*id), entry.name.to_string(), &entry.policy)
    });
    let mut tables: BTreeMap<TableId, Vec<BucketId>> = BTreeMap::new();
    for (id, entry) in layout.visible_buckets() {
        tables.entry(entry.table(*id)).or_default().push(*id);
    }
    v1::LayoutResponse {
        cluster: layout.cluster().to_string(),
        epoch: layout.epoch(),
        bits: layout.bits().into(),
        nodes: nodes.collect(),
        buckets: buckets.collect(),
        tables: tables.values().filter_map(|buckets| table(layout, &places, buckets)).collect(),
    }
}

/// The replicas of each partition, for the buckets that share a table.
fn table(layout: &Layout, places: &BTreeMap<NodeId, u32>, buckets: &[BucketId]) -> Option<v1::LayoutTable> {
    let bucket = buckets.first()?;
    let copies = layout.buckets().get(bucket)?.policy.replicas;
    let partitions = (0..layout.partition_count()).map(|number| {
        let replicas = layout.replicas(*bucket, PartitionId(number)).iter();
        let nodes = replicas.filter_map(|replica| places.get(&replica.node).copied());
        v1::LayoutPartition { nodes: nodes.collect() }
    });
    let buckets = buckets.iter().map(|id| layout.databases().number_of(*id)).collect();
    Some(v1::LayoutTable { replicas: copies.into(), partitions: partitions.collect(), buckets })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlimited_space_has_no_numbers() {
        let converted = space(Space { room: Room::Scarce, used: 5, free: 7, limit: 12, reserve: 9 });
        let expected = v1::Space { room: 2, used: 5, free: Some(7), limit: Some(12), reserve: 9 };
        assert_eq!(converted, expected);
        let unbounded = v1::Space { room: 1, used: 0, free: None, limit: None, reserve: 0 };
        assert_eq!(space(Space::default()), unbounded);
    }
}
