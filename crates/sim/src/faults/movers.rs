//! Faults that wait until data moves and then kill a node with a part in that.

use std::collections::BTreeSet;

use fastrand::Rng;
use slipring_model::NodeId;
use slipring_ring::{Holders, Layout, Replica};

use crate::journal::TICK_MS;
use crate::plan::Part;
use crate::world::{Aim, Event, World};

/// Chooses a host with a part in moving data; if none has, tries again in the next tick.
pub(super) fn aim(world: &mut World, aim: Aim) {
    let hosts = hosts_with_part(world, aim.part);
    let mut rng = Rng::with_seed(world.seed ^ world.journal.now_ms() ^ world.agenda.added() << 32);
    match rng.choice(hosts) {
        Some(host) => world.schedule(aim.after_ms, Event::KillMover { host, aim }),
        None => world.schedule(TICK_MS, Event::Aim(aim)),
    }
}

/// Kills a host that was chosen a moment ago, if it is still up.
pub(super) fn kill(world: &mut World, host: usize, aim: Aim) {
    if world.node(host).is_none() {
        return;
    }
    let is_still_moving = hosts_with_part(world, aim.part).contains(&host);
    let name = match (aim.part, is_still_moving) {
        (Part::Leader, true) => "leaders killed while data moved",
        (Part::Taker, true) => "takers killed while data moved",
        (Part::Giver, true) => "givers killed while data moved",
        (_, false) => "nodes killed when data had just moved",
    };
    world.journal.count(name, 1);
    world.kill(host, false);
    world.schedule(aim.down_ms, Event::Start { host });
}

/// The hosts that have this part by the newest layout that any of them knows.
fn hosts_with_part(world: &World, part: Part) -> Vec<usize> {
    let Some((_, layout)) = world.layouts().max_by_key(|(_, layout)| layout.epoch()) else {
        return Vec::new();
    };
    let leads = |host: &usize| {
        let group = world.node(*host).map(|node| node.layout_group());
        group.is_some_and(|group| group.is_leading && !group.is_alone)
    };
    let id = |host: usize| world.hosts.get(host).map(|host| host.node_id);
    let leader = world.members().find(leads).and_then(id);
    let nodes = nodes_with_part(&layout, leader, part);
    let has_part = |host: &usize| id(*host).is_some_and(|id| nodes.contains(&id));
    world.members().filter(|host| world.node(*host).is_some() && has_part(host)).collect()
}

/// The nodes that have this part in the moves of a layout; none if nothing moves.
fn nodes_with_part(layout: &Layout, leader: Option<NodeId>, part: Part) -> BTreeSet<NodeId> {
    let nodes = |replicas: &[Replica]| replicas.iter().map(|replica| replica.node).collect::<BTreeSet<_>>();
    let of_one = |holders: &Holders| {
        let (old, next) = (nodes(&holders.replicas), nodes(&holders.next.as_ref()?.replicas));
        Some(match part {
            Part::Leader => leader.into_iter().collect(),
            Part::Taker => &next - &old,
            Part::Giver => &old - &next,
        })
    };
    layout.moves().filter_map(|(_, holders)| of_one(holders)).flatten().collect()
}
