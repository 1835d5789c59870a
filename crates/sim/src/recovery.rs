//! Recovery of the layout group after it has lost its majority for good.
//!
//! The operator follows the manual: stop the nodes that are left, recover the one with the latest log entry, start them all.

use std::sync::Arc;

use fastrand::Rng;
use slipring_layout_group::GroupStatus;
use slipring_model::{NodeId, PartitionId, planted};
use slipring_node::{RecoverError, Remains};
use slipring_ring::{Holders, Layout, NodeState};

use crate::history::BucketKind;
use crate::operator;
use crate::violation::Violation;
use crate::world::{Event, World};

/// How long the operator waits after the group has lost its leader and its majority.
const PATIENCE_MS: u64 = 3_000;
/// Within how long after the recovered node the others are started.
const STARTING_MS: u64 = 1_500;

/// Whether a node that is left knows that none can lead, and no node knows a leader. A node that led before the loss
/// continues to call itself the leader, and a follower names its last leader even if that has resigned.
pub(crate) fn is_majority_lost(world: &World) -> bool {
    let is_retired = |node: &NodeId| world.ledger.retired().contains(node);
    let can_decide = |group: &GroupStatus| {
        group.voters.iter().filter(|voter| !is_retired(voter)).count() > group.voters.len() / 2
    };
    !world.ledger.retired().is_empty()
        && world
            .layout_groups()
            .all(|group| group.deciding().as_ref().is_none_or(is_retired) || !can_decide(&group))
        && world.layout_groups().any(|group| !can_decide(&group))
}

/// Recovers the group if it has had no majority for long. If it has one, gives up the hosts that it lost.
pub(crate) fn watch(world: &mut World) -> Result<(), Violation> {
    note_misled_hosts(world);
    if !is_majority_lost(world) {
        world.outage.since_ms = None;
        give_up_lost_hosts(world);
        return Ok(());
    }
    let now_ms = world.journal.now_ms();
    let since_ms = *world.outage.since_ms.get_or_insert(now_ms);
    if now_ms < since_ms + PATIENCE_MS || world.outage.is_prolonged {
        return Ok(());
    }
    world.outage.since_ms = None;
    recover(world)
}

fn note_misled_hosts(world: &mut World) {
    if !world.outage.is_majority_back {
        return;
    }
    let is_misled = |host: &usize| {
        let leader = world.node(*host).and_then(|node| node.layout_group().deciding());
        leader.is_some_and(|leader| world.ledger.retired().contains(&leader))
    };
    let misled: Vec<usize> = world.members().filter(is_misled).collect();
    world.outage.misled.extend(misled);
}

/// Gives up lost hosts by an ordinary order, if the group decides without them. That happens if a voter was still starting,
/// and so counted as lost before.
fn give_up_lost_hosts(world: &mut World) {
    let lost_ms = world.ledger.majority_lost_ms();
    let is_early = lost_ms.is_none_or(|lost_ms| world.journal.now_ms() < lost_ms + PATIENCE_MS);
    let is_left = |leader: NodeId| !world.ledger.retired().contains(&leader);
    if is_early
        || world.outage.not_given_up.is_empty()
        || !world.layout_groups().any(|group| group.deciding().is_some_and(is_left))
    {
        return;
    }
    world.journal.count("hosts given up", world.outage.not_given_up.len() as u64);
    enter_lossy_buckets(world, None);
    for host in std::mem::take(&mut world.outage.not_given_up) {
        operator::set_state(world, host, NodeState::Lost);
    }
    return_lost_hosts(world);
}

/// Stops all nodes that are left, recovers the one with the latest log entry, and starts them.
fn recover(world: &mut World) -> Result<(), Violation> {
    let left: Vec<usize> = world.members().collect();
    let mut remains = Vec::new();
    for host in left.iter().copied() {
        world.kill(host, world.ledger.is_disk_failing(host));
        remains.extend(remains_of(world, host)?.map(|remains| (host, remains)));
    }
    let last_entry = |(_, remains): &&(usize, Remains)| remains.last;
    // Planted bug: after the loss of most voters, the node with the oldest log is recovered.
    let chosen = match planted("RecoverOldest") {
        true => remains.iter().min_by_key(last_entry),
        false => remains.iter().max_by_key(last_entry),
    };
    let (chosen, known) = chosen.ok_or_else(|| failed("no node has a layout".to_owned()))?;
    let retired = world.ledger.retired().iter().copied();
    let lost: Vec<NodeId> = retired.filter(|node| known.layout.nodes().contains_key(node)).collect();
    world
        .journal
        .note(format_args!("of hosts {left:?} host {chosen} has the latest log entry: {:?}", known.last));
    match world.host(*chosen).recover(&lost) {
        Ok(layout) => has_recovered(world, *chosen, &known.layout, &layout),
        // The others had agreed that fewer nodes vote, and need no help.
        Err(RecoverError::MajorityLeft { .. }) => {}
        Err(error) => return Err(failed(format!("host {chosen} cannot be recovered: {error:?}"))),
    }
    world.start(*chosen);
    let recovered = world.host(*chosen).node_id;
    let mut rng = Rng::with_seed(world.seed ^ world.journal.now_ms());
    for host in left.into_iter().filter(|host| host != chosen) {
        world.host(host).follows = Some(recovered);
        world.schedule(rng.u64(..STARTING_MS), Event::Start { host });
    }
    Ok(())
}

/// The state of the cluster on a host's disks; `None` if its node was no member yet.
fn remains_of(world: &mut World, host: usize) -> Result<Option<Remains>, Violation> {
    match world.host(host).remains() {
        Ok(remains) => Ok(Some(remains)),
        Err(RecoverError::NoMember) => Ok(None),
        Err(error) => Err(failed(format!("the layout on host {host} cannot be read: {error}"))),
    }
}

fn failed(story: String) -> Violation {
    Violation::new("recovery", story)
}

/// Notes the consequences of a recovery: `before` is the last layout of the chosen host, `layout` its new one.
fn has_recovered(world: &mut World, chosen: usize, before: &Layout, layout: &Layout) {
    world.journal.count("majorities recovered", 1);
    world.outage.not_given_up.clear();
    enter_lossy_buckets(world, Some(before));
    let (epoch, lossy) = (layout.epoch(), world.ledger.lossy());
    world
        .journal
        .note(format_args!("host {chosen} is recovered at epoch {epoch}; writes may be lost in {lossy:?}"));
    if !lossy.contains(&BucketKind::Fsync) {
        world.journal.count("majorities recovered without a loss", 1);
    }
    let is_forgotten =
        |host: &usize| world.hosts.get(*host).is_none_or(|host| !layout.nodes().contains_key(&host.node_id));
    world.outage.forgotten = world.members().filter(is_forgotten).collect();
    operator::split_again(world, layout.bits());
    return_lost_hosts(world);
}

/// Lets the lost hosts start again, if the fault says so.
fn return_lost_hosts(world: &mut World) {
    if let Some(back_ms) = world.outage.back_ms.take() {
        world.journal.count("majorities back", 1);
        world.outage.is_majority_back = true;
        for host in world.ledger.lost().clone() {
            world.schedule(back_ms, Event::Return { host });
        }
    }
}

/// Enters the buckets of which writes may be lost, by the latest layout that any node had, and by another one.
fn enter_lossy_buckets(world: &mut World, other: Option<&Layout>) {
    let latest = world.observations.all().iter().max_by_key(|seen| seen.layout.epoch());
    let latest = latest.map(|seen| Arc::clone(&seen.layout));
    for bucket in BucketKind::ALL {
        let has_losses = |layout: &Layout| is_lossy(world, layout, bucket);
        if other.is_some_and(has_losses) || latest.as_deref().is_some_and(has_losses) {
            world.ledger.lose_writes(bucket);
        }
    }
}

/// Whether acknowledged writes of a bucket may be on retired nodes only.
fn is_lossy(world: &World, layout: &Layout, bucket: BucketKind) -> bool {
    let Some(entry) = layout.buckets().get(&bucket.id()) else { return true };
    let is_lost = |node: &NodeId| {
        world.ledger.retired().contains(node)
            || layout.nodes().get(node).is_none_or(|entry| entry.role.state == NodeState::Lost)
    };
    let has_lost_quorum = |holders: &Holders| {
        let lost = holders.replicas.iter().filter(|replica| is_lost(&replica.node)).count();
        lost >= usize::from(entry.policy.quorum(holders.replicas.len() as u8).w)
    };
    let mut partitions = (0..layout.partition_count()).map(PartitionId);
    partitions.any(|partition| layout.holders(bucket.id(), partition).is_none_or(has_lost_quorum))
}
