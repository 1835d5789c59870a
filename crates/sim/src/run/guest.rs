//! A part of the last phase: every host answers the last requests of a guest.

use std::sync::Arc;

use super::probe::RETRY_MS;
use super::{HEALING_MS, TASK_MS};
use crate::guest::{Guest, GuestClient};
use crate::violation::Violation;
use crate::world::World;

/// Sends a guest's last requests through every host, until all are answered.
pub(crate) fn send_last_requests(world: &mut World, guest: &Arc<dyn Guest>) -> Result<(), Violation> {
    for host in world.members() {
        if let Some(node) = world.node(host) {
            world.spawn_on(host, Arc::clone(guest).listen(node));
        }
    }
    let end_ms = world.journal.now_ms() + HEALING_MS;
    for host in world.members() {
        while !answers(world, host, guest)? {
            if world.journal.now_ms() >= end_ms {
                let story = format!("host {host} does not answer every last request within {HEALING_MS} ms");
                return Err(Violation::new("serving", story));
            }
        }
    }
    Ok(())
}

/// Whether a host answers all last requests now; if not, some time has passed.
fn answers(world: &mut World, host: usize, guest: &Arc<dyn Guest>) -> Result<bool, Violation> {
    if let Some(node) = world.node(host) {
        let client =
            GuestClient::new(node, format!("reader-{host}"), world.seed, Arc::clone(&world.workload));
        if world.run_task(host, TASK_MS, Arc::clone(guest).finish(client))? == Some(true) {
            return Ok(true);
        }
    }
    world.run_for(RETRY_MS)?;
    Ok(false)
}
