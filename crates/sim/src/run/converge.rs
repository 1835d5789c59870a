//! The fourth phase: nodes serve again, moved data is gone from its old places, and replicas become equal.

use super::HEALING_MS;
use super::copies::{check_no_traces, check_trees, leftover, read_copies};
use super::probe::{has_covered_copy, probe};
use crate::check::convergence::converged;
use crate::check::{Terms, expiry};
use crate::history::BucketKind;
use crate::journal::EPOCH_MS;
use crate::violation::Violation;
use crate::workload::probe_key;
use crate::world::World;

/// Between two comparisons of all replicas, in simulated milliseconds.
const COMPARE_EVERY_MS: u64 = 250;
/// How long equal replicas have to drop expired values, in simulated milliseconds: a sweep of all partitions takes 16
/// turns.
const SWEEPING_MS: u64 = 1_500;
/// How long the purge may take, in simulated milliseconds. A value that expires at its begin needs a clearing and six rounds.
const PURGING_MS: u64 = 40_000;
/// How long a node that is the only one left drops nothing after a start, in simulated milliseconds, and some more.
const LONELY_MS: u64 = 610_000;

/// Waits until every node takes a write to every bucket.
pub(super) fn serve(world: &mut World) -> Result<(), Violation> {
    let end_ms = world.journal.now_ms() + HEALING_MS;
    for host in world.members() {
        for bucket in BucketKind::ALL {
            while has_covered_copy(world, bucket, &probe_key(host)) && !probe(world, host, bucket)? {
                if world.journal.now_ms() >= end_ms {
                    let story = format!(
                        "host {host} takes no write to {bucket:?}, {HEALING_MS} ms after the last fault"
                    );
                    return Err(Violation::new("serving", story));
                }
            }
        }
    }
    Ok(())
}

/// Waits until no host has data of partitions that it does not hold.
pub(super) fn remove_leftovers(world: &mut World) -> Result<(), Violation> {
    let mut left = None;
    let is_clean = world.run_until(HEALING_MS, |world| {
        left = leftover(world);
        left.is_none()
    })?;
    if is_clean {
        return Ok(());
    }
    let story =
        format!("data that was moved away is still there {HEALING_MS} ms after the last fault: {left:?}");
    Err(Violation::new("leftovers", story))
}

/// Waits until all replicas of each partition are equal, and checks their trees.
pub(crate) fn agree(world: &mut World) -> Result<(), Violation> {
    let end_ms = world.journal.now_ms() + HEALING_MS;
    loop {
        let now_ms = world.journal.now_ms();
        // A damaged table cannot be read until its node has rebuilt it.
        match read_copies(world).and_then(|copies| converged(&copies, EPOCH_MS + now_ms)) {
            Err(violation) if now_ms >= end_ms => return Err(violation),
            Err(_) => world.run_for(COMPARE_EVERY_MS)?,
            Ok(()) => return check_trees(world, &read_copies(world)?),
        }
    }
}

/// Waits until no replica has a trace of a deleted or expired key.
pub(crate) fn purge(world: &mut World) -> Result<(), Violation> {
    // Damage that no other copy can repair stops the purge, and so does a node that is kept out and not replaced.
    let lacks_node = world.layouts().any(|(_, layout)| layout.nodes().len() > world.members().count());
    if lacks_node || world.members().any(|host| world.ledger.is_disk_damaged(host)) {
        return Ok(());
    }
    let end_ms = world.journal.now_ms() + PURGING_MS;
    while let Err(violation) = check_no_traces(world, &read_copies(world)?) {
        if world.journal.now_ms() >= end_ms {
            return Err(violation);
        }
        world.run_for(COMPARE_EVERY_MS)?;
    }
    check_trees(world, &read_copies(world)?)
}

/// Gives equal replicas time for a sweep, then checks that they hold no expired value, and lack no other one.
pub(super) fn expire(world: &mut World, terms: &Terms) -> Result<(), Violation> {
    if world.members().count() == 1 {
        world.rest_until(world.journal.now_ms() + LONELY_MS)?;
    }
    world.run_for(SWEEPING_MS)?;
    expiry::check_copies(&read_copies(world)?, (EPOCH_MS, world.journal.now_ms()), terms)
}
