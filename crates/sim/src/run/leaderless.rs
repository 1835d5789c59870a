//! A part of the third phase: while the layout group has no majority, data with a quorum of replicas is still served.

use slipring_model::{NodeId, Position};
use slipring_node::Node;
use slipring_ring::Replica;

use super::probe::probe;
use crate::history::BucketKind;
use crate::recovery;
use crate::violation::Violation;
use crate::workload::probe_key;
use crate::world::World;

/// How long after the last fault a write may still fail, in simulated milliseconds.
const SERVING_MS: u64 = 10_000;

/// Holds the recovery back until every write has succeeded that needs no leader.
pub(super) fn serve(world: &mut World) -> Result<(), Violation> {
    if world.shard_count().is_some() || !recovery::is_majority_lost(world) {
        return Ok(());
    }
    world.outage.is_prolonged = true;
    let end_ms = world.journal.now_ms() + SERVING_MS;
    for host in world.members() {
        for bucket in BucketKind::ALL {
            // Without a leader the layout cannot change, so a quorum that is up now stays one.
            while has_quorum(world, host, bucket) {
                if probe(world, host, bucket)? {
                    world.journal.count("writes without a majority", 1);
                    break;
                }
                if world.journal.now_ms() >= end_ms {
                    let story = format!(
                        "without a leader host {host} takes no write to {bucket:?}, though enough replicas are up"
                    );
                    return Err(Violation::new("serving", story));
                }
            }
        }
    }
    world.outage.is_prolonged = false;
    Ok(())
}

/// Whether the probe key of a host has a quorum among nodes that need no agreement any more.
fn has_quorum(world: &World, host: usize, bucket: BucketKind) -> bool {
    let nodes: Vec<Node> =
        world.members().filter_map(|host| world.node(host)).filter(Node::is_agreed).collect();
    let Some(node) = world.node(host).filter(Node::is_agreed) else { return false };
    let layout = node.layout();
    // A node with an old layout learns no newer one now, and the others refuse it where data has moved.
    if nodes.iter().any(|other| other.layout().epoch() != layout.epoch()) {
        return false;
    }
    let partition = Position::of(probe_key(host).as_bytes()).partition(layout.bits());
    let (Some(entry), Some(holders)) =
        (layout.buckets().get(&bucket.id()), layout.holders(bucket.id(), partition))
    else {
        return false;
    };
    let is_up = |id: NodeId| nodes.iter().any(|node| node.id() == id);
    let has_quorum = |replicas: &[Replica]| {
        let quorum = entry.policy.quorum(replicas.len() as u8);
        let up = replicas.iter().filter(|replica| is_up(replica.node)).count();
        up >= usize::from(quorum.r.max(quorum.w))
    };
    has_quorum(&holders.replicas) && has_quorum(holders.target())
}
