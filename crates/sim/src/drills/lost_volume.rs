//! A host that loses its disks replaces its former node by itself, also across a crash, and only if that costs no data.

use slipring_model::NodeId;
use slipring_ring::{Command, NodeState};

use super::{HOSTS, PATIENCE_MS, become_whole, has_value, keys, node, require, set, write};
use crate::history::BucketKind;
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Fsync;
const KEYS: usize = 20;
/// Gossip needs less time than this to report a member as down.
const DETECTION_MS: u64 = 20_000;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    // Host 0 has founded the cluster, and leads its layout group.
    let victim = world.seed as usize % HOSTS;
    let (witness, former) = ((victim + 1) % HOSTS, node(world, victim)?.id());
    keys(KEYS).try_for_each(|key| write(world, victim, BUCKET, &key, set(&key)))?;
    world.kill(victim, true);
    world.retire(victim);
    world.host(victim).disks.replace();
    world.host(victim).replaces_itself = true;
    world.start(victim);
    world.run_for(world.seed % 7 * 150)?;
    restart(world, victim);
    world.run_for(DETECTION_MS)?;
    require(state_of(world, witness, former) == Some(NodeState::Active), "last_copy", || {
        format!("host {victim} gave up the only copies of a bucket")
    })?;
    delete_bucket(world, witness, BucketKind::Single)?;
    world.run_for(world.seed % 5 * 500)?;
    restart(world, victim);
    let is_replaced = world.run_until(DETECTION_MS + PATIENCE_MS, |world| {
        state_of(world, witness, former).is_none() && world.node(victim).is_some()
    })?;
    let members = node(world, witness)?.layout().nodes().len();
    require(is_replaced && members == HOSTS, "replacement", || {
        format!("host {victim} has not replaced its former node; the cluster has {members} members")
    })?;
    become_whole(world)?;
    let missing = keys(KEYS).find(|key| !has_value(world, victim, BUCKET, key, key));
    require(missing.is_none(), "replacement", || format!("host {victim} lacks {missing:?}"))
}

fn restart(world: &mut World, host: usize) {
    world.kill(host, true);
    world.start(host);
}

fn state_of(world: &World, host: usize, member: NodeId) -> Option<NodeState> {
    world.node(host)?.layout().nodes().get(&member).map(|entry| entry.role.state)
}

fn delete_bucket(world: &mut World, host: usize, bucket: BucketKind) -> Result<(), Violation> {
    let (node, name) = (node(world, host)?, bucket.name().parse().expect("the name is valid"));
    let task = async move { node.propose(Command::DeleteBucket { name }).await };
    let deleted = world.run_task(host, PATIENCE_MS, task)?;
    require(matches!(deleted, Some(Ok(_))), "serving", || format!("a bucket was not deleted: {deleted:?}"))
}
