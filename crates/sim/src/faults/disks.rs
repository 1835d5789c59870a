//! Disks that fail, fill up, get slow, hang, flip bits, or return with old content or none.

use slipring_model::{Position, Room};
use slipring_ring::{NodeState, Replica};
use slipring_storage::Error;

use crate::guest::{BUCKET, LOG_BUCKET};
use crate::history::BucketKind;
use crate::operator;
use crate::world::{Event, World};

/// Lets a disk refuse writes and syncs.
pub(super) fn fail(world: &mut World, host: usize) {
    let error = Error::Stopped("the simulated disk failed".to_owned());
    world.host(host).disks.cells.fail_with(Some(error));
    world.ledger.fail_disk(host);
    world.journal.count("disk failures", 1);
}

/// Restarts a host after its disk failed, unless the host is lost.
pub(super) fn repair(world: &mut World, host: usize) {
    if !world.ledger.lost().contains(&host) {
        world.kill(host, true);
        world.start(host);
    }
}

/// Leaves little room on a disk, and none after half the time.
pub(super) fn fill(world: &mut World, host: usize, for_ms: u64) {
    world.host(host).disks.cells.set_room(Room::Scarce);
    world.journal.count("full disks", 1);
    world.schedule(for_ms / 2, Event::FillUp { host });
}

pub(super) fn fill_up(world: &mut World, host: usize) {
    // The error of a failed disk stays.
    if !world.ledger.is_disk_failing(host) {
        let error = Error::Full { place: "the simulated disk".into() };
        world.host(host).disks.cells.fail_with(Some(error));
    }
}

/// Makes room on a full disk.
pub(super) fn empty(world: &mut World, host: usize) {
    world.host(host).disks.cells.set_room(Room::Ample);
    if !world.ledger.is_disk_failing(host) {
        world.host(host).disks.cells.fail_with(None);
    }
}

pub(super) fn slow(world: &mut World, host: usize, by_ms: u64) {
    world.host(host).delay_syncs(by_ms);
    world.journal.count("slow disks", 1);
}

pub(super) fn hang(world: &mut World, host: usize, for_ms: u64) {
    world.host(host).delay_syncs(for_ms);
    world.host(host).disks.cells.set_hung(true);
    world.journal.count("hung disks", 1);
}

/// Lets a disk answer at once again.
pub(super) fn release(world: &mut World, host: usize) {
    world.host(host).delay_syncs(0);
    world.host(host).disks.cells.set_hung(false);
    world.network.release(host);
}

pub(super) fn damage_table(world: &mut World, host: usize) {
    let first = (world.seed % 3) << 62 | 1 << 59;
    world
        .host(host)
        .disks
        .cells
        .damage_table(BucketKind::Fsync.id(), &(Position(first)..=Position(first + (1 << 62))));
    world.journal.count("damaged tables", 1);
}

pub(super) fn damage_log(world: &mut World, host: usize) {
    world.host(host).disks.cells.damage_table(LOG_BUCKET, &(Position(0)..=Position(u64::MAX)));
    world.journal.count("damaged logs", 1);
}

pub(super) fn flip_bits(world: &mut World, host: usize, bits: u8) {
    world.ledger.damage_disk(host);
    let (seed, now_ms) = (world.seed, world.journal.now_ms());
    for bit in 0..u64::from(bits) {
        let draw = (seed ^ now_ms << 20).wrapping_add(bit).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if world.host(host).disks.cells.flip_bit(draw) {
            world.journal.count("bits flipped", 1);
        }
    }
}

/// Kills a host and empties its disks. It returns as a new node: in two of three seeds as a spare that replaces the
/// old one, else with a share of its own while the old one is given up.
pub(super) fn lose_directory(world: &mut World, host: usize, down_ms: u64) {
    if world.shard_count().is_some() && ends_a_majority(world, host) {
        world.ledger.lose_majority(world.journal.now_ms());
    }
    world.kill(host, false);
    world.host(host).disks.replace();
    world.ledger.lose_unsynced(host);
    world.retire(host);
    world.journal.count("directories lost", 1);
    let is_spare = !world.seed.is_multiple_of(3) && !world.orders.leaving.contains(&host);
    world.host(host).is_spare = is_spare;
    match is_spare {
        true => operator::replace_by_spare(world, host),
        false => operator::set_state(world, host, NodeState::Lost),
    }
    world.schedule(down_ms, Event::Start { host });
}

/// Whether most replicas of some shard are gone without this host, in any layout that is in use.
fn ends_a_majority(world: &World, host: usize) -> bool {
    let Some(node) = world.hosts.get(host).map(|host| host.node_id) else { return false };
    let is_lost = |replica: &&Replica| replica.node == node || world.ledger.retired().contains(&replica.node);
    let is_most = |replicas: &[Replica]| replicas.iter().filter(is_lost).count() > replicas.len() / 2;
    let latest = world.observations.all().iter().max_by_key(|seen| seen.layout.epoch());
    let mut layouts = world.layouts().map(|(_, layout)| layout).chain(latest.map(|seen| seen.layout.clone()));
    layouts.any(|layout| {
        let shards = 0..layout.buckets().get(&BUCKET).and_then(|entry| entry.policy.shards).unwrap_or(0);
        let mut holders = shards.filter_map(|shard| layout.shard_holders(BUCKET, shard));
        holders.any(|holders| is_most(&holders.replicas) || is_most(holders.target()))
    })
}

/// Kills a host and starts it with the copy of its disks; the members must keep it out. If the cluster cannot tell the
/// copy from the directory itself, the host keeps its disks.
pub(super) fn roll_back(world: &mut World, host: usize, down_ms: u64) {
    let is_outdated = is_copy_outdated(world, host);
    world.kill(host, false);
    if is_outdated {
        world.host(host).disks.roll_back();
        world.journal.count("directories rolled back", 1);
        world.schedule(down_ms, Event::Return { host });
        world.ledger.exclude(host);
    } else {
        world.schedule(down_ms, Event::Start { host });
    }
}

/// Whether the cluster has agreed to a later start of a host than the one in its copy.
fn is_copy_outdated(world: &World, host: usize) -> bool {
    let Some(host) = world.hosts.get(host) else { return false };
    let Some(copied) = host.disks.copied_incarnation() else { return false };
    let agreed = |layout: &slipring_ring::Layout| Some(layout.nodes().get(&host.node_id)?.incarnation);
    let nodes = world.hosts.iter().filter_map(|other| other.node());
    nodes.filter_map(|node| agreed(&node.layout())).max().is_some_and(|latest| latest > copied)
}
