//! The supervisor of a host: it puts clients on a node that has started, and judges a node that has stopped.

use std::sync::Arc;

use slipring_ring::NodeState;

use crate::guest::GuestClient;
use crate::violation::Violation;
use crate::workload::Client;
use crate::world::World;

/// Clients on each host.
const CLIENTS_PER_HOST: u64 = 2;
/// The words with which a node says that the cluster goes on without it.
const NO_MEMBER: &str = "no member";
/// The words with which a node refuses a recovery that lacks some of its entries.
const KNEW_LESS: &str = "had not heard of all";
/// Ends a run in which the returned majority has reached a node before the recovery did. The manual forbids that order,
/// because both sides may then have acknowledged writes. The node must stop, and only a person can choose a side.
pub(crate) const TWO_HISTORIES: &str = "two_histories";

/// Looks after one host.
pub(crate) fn look_after(world: &mut World, host: usize) -> Result<(), Violation> {
    if let Some(reason) = world.host(host).failure() {
        end_stopped_node(world, host, &reason)?;
    }
    start_clients(world, host);
    Ok(())
}

/// Ends the process of a node that cannot go on. It is a violation if no fault explains the reason.
fn end_stopped_node(world: &mut World, host: usize, reason: &str) -> Result<(), Violation> {
    let is_removed = reason.contains(NO_MEMBER);
    if world.ledger.is_excluded(host) {
        world.journal.note(format_args!("host {host} is kept out: {reason}"));
        world.journal.count("hosts kept out", 1);
        world.kill(host, false);
    } else if is_removed && world.orders.leaving.contains(&host) {
        check_leaver(world, host)?;
        world.remove(host);
    } else if is_removed && world.outage.forgotten.remove(&host) {
        world.kill(host, false);
        world.host(host).disks.replace();
        world.journal.count("hosts forgotten", 1);
        world.start(host);
    } else if reason.contains(KNEW_LESS) && world.outage.misled.contains(&host) {
        return Err(Violation::new(TWO_HISTORIES, format!("host {host} has followed the lost majority")));
    } else if world.ledger.is_disk_failing(host) {
        world.journal.note(format_args!("host {host} stops: {reason}"));
        world.journal.count("stops because of the disk", 1);
        world.kill(host, true);
    } else {
        return Err(Violation::new("no_stop", format!("host {host} stopped by itself: {reason}")));
    }
    Ok(())
}

/// A node that knows that it was asked to leave must say that it has left.
fn check_leaver(world: &World, host: usize) -> Result<(), Violation> {
    let takes_it_for_failure = world.node(host).is_some_and(|node| {
        let layout = node.layout();
        let own = layout.nodes().get(&node.id());
        let is_leaving = own.is_some_and(|own| own.role.state == NodeState::Leaving);
        is_leaving && !node.has_left() && node.claimed().is_none()
    });
    if takes_it_for_failure {
        return Err(Violation::new("leaving", format!("host {host} has left, but reports a failure")));
    }
    Ok(())
}

/// Starts clients on a node that has none yet, while the storm lasts.
fn start_clients(world: &mut World, host: usize) {
    let process = world.host(host).process.as_ref();
    let is_due = process.is_some_and(|process| !process.has_clients) && world.workload.is_open();
    if !is_due || world.ledger.lost().contains(&host) {
        return;
    }
    let Some(node) = world.node(host) else { return };
    let (workload, guest) = (Arc::clone(&world.workload), world.guest.clone());
    let (seed, life) = (world.seed, world.host(host).lives());
    let Some(process) = &mut world.host(host).process else { return };
    process.has_clients = true;
    for number in 0..CLIENTS_PER_HOST {
        let name = format!("client-{host}-{life}-{number}");
        let seed = seed.wrapping_mul(1_009).wrapping_add(host as u64 * 10_007 + life * 101 + number);
        match &guest {
            None => {
                let client = Client::new(Arc::clone(&workload), node.clone(), name, seed);
                // One of them calls the node itself, the other one its Redis gateway.
                let client = if number % 2 == 0 { client } else { client.over_redis() };
                process.runtime.spawn(client.run());
            }
            Some(guest) => {
                let client = GuestClient::new(node.clone(), name, seed, Arc::clone(&workload));
                process.runtime.spawn(Arc::clone(guest).work(client));
            }
        }
    }
}
