//! The third phase: all faults end, and all data moves to where the layout wants it.

use std::collections::BTreeSet;
use std::sync::Arc;

use slipring_ring::Layout;

use crate::violation::Violation;
use crate::world::World;
use crate::{faults, recovery};

/// How long after the last fault data may still move, in simulated milliseconds.
const SETTLING_MS: u64 = 30_000;

/// Ends every fault and starts every member that is down.
pub(super) fn end_faults(world: &mut World) {
    faults::end_all(world);
}

/// Waits until every order of the operator is carried out, all members have one layout, and no data moves.
pub(crate) fn settle(world: &mut World) -> Result<(), Violation> {
    let is_settled = world.run_until(SETTLING_MS, |world| {
        remove_leavers(world);
        world.orders.is_done() && is_settled(world)
    })?;
    if is_settled {
        return Ok(());
    }
    let layouts: Vec<String> = world.layouts().map(|(host, layout)| summary(host, &layout)).collect();
    let story = format!("data still moves {SETTLING_MS} ms after the last fault: {}", layouts.join("; "));
    Err(Violation::new("settling", story))
}

/// Ends the processes of all nodes that have left.
fn remove_leavers(world: &mut World) {
    for host in world.orders.leaving.clone() {
        let node = world.host(host).node_id;
        let others = world.layouts().filter(|(other, _)| *other != host);
        let newest = others.max_by_key(|(_, layout)| layout.epoch());
        if newest.is_some_and(|(_, layout)| !layout.nodes().contains_key(&node)) {
            world.remove(host);
        }
    }
}

fn is_settled(world: &World) -> bool {
    let layouts: Vec<Arc<Layout>> = world.layouts().map(|(_, layout)| layout).collect();
    let epochs: BTreeSet<u64> = layouts.iter().map(|layout| layout.changed_at()).collect();
    let is_leaving = |layout: &Arc<Layout>| layout.nodes().values().any(|entry| !entry.role.state.stays());
    let is_rotating = |layout: &Arc<Layout>| layout.trust().is_some_and(|trust| trust.next_step().is_some());
    epochs.len() == 1
        && have_lost_hosts_stopped(world)
        && !recovery::is_majority_lost(world)
        && layouts.len() == world.members().count()
        && !layouts.iter().any(|layout| layout.is_moving() || is_leaving(layout) || is_rotating(layout))
}

/// Whether the lost hosts that came back have all stopped, because they are members no longer.
fn have_lost_hosts_stopped(world: &World) -> bool {
    let has_stopped = |host: &usize| world.hosts.get(*host).is_none_or(|host| host.process.is_none());
    world.ledger.lost().iter().all(has_stopped)
}

fn summary(host: usize, layout: &Layout) -> String {
    let states: Vec<String> = layout
        .nodes()
        .iter()
        .map(|(node, entry)| format!("{} {:?}", node.short(), entry.role.state))
        .collect();
    let moves = layout.moves().count();
    format!(
        "host {host} is at epoch {}, {moves} partitions move, nodes {}",
        layout.epoch(),
        states.join(", ")
    )
}
