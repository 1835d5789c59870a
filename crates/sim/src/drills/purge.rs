//! A tombstone stays until the last replica has it on its disk, and goes afterwards.

use super::{PATIENCE_MS, become_whole, key_of, perform, reports, require, set, write};
use crate::history::{Action, BucketKind, Outcome};
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Buffered;
const LAST: usize = 2;
/// The time for many rounds, in simulated milliseconds.
const ROUNDS_MS: u64 = 15_000;

/// The last replica is down during the deletion.
pub(crate) fn with_absent_replica(world: &mut World) -> Result<(), Violation> {
    run(world, |world| world.kill(LAST, false), |_| {})
}

/// The last replica takes the deletion, but loses power before its disk has it.
pub(crate) fn with_unsynced_replica(world: &mut World) -> Result<(), Violation> {
    let slow_down = |world: &mut World| world.host(LAST).delay_syncs(10 * ROUNDS_MS);
    run(world, slow_down, |world| {
        world.kill(LAST, true);
        world.host(LAST).delay_syncs(0);
    })
}

fn run(world: &mut World, before: impl Fn(&mut World), after: impl Fn(&mut World)) -> Result<(), Violation> {
    let key = key_of(world, 0, BUCKET)?;
    // The first rounds tell all that the last replica knows its partitions.
    for action in [set("first"), Action::Delete] {
        write(world, 0, BUCKET, &key, action)?;
    }
    wait_for_purge(world)?;
    write(world, 0, BUCKET, &key, set("second"))?;
    world.run_for(2_000)?;
    before(world);
    write(world, 0, BUCKET, &key, Action::Delete)?;
    world.run_for(ROUNDS_MS)?;
    require(reports(world, 0, "slipring_tombstones_waiting 1")?, "no_return", || {
        format!("the tombstone of {key} is gone, and the disk of host {LAST} still has the value")
    })?;
    after(world);
    world.start(LAST);
    become_whole(world)?;
    wait_for_purge(world)?;
    let found = perform(world, LAST, BUCKET, &key, Action::Get)?;
    require(found == Outcome::Found(None), "no_return", || format!("{key} is {found:?}"))
}

fn wait_for_purge(world: &mut World) -> Result<(), Violation> {
    let end_ms = world.journal.now_ms() + PATIENCE_MS;
    while !(0..=LAST)
        .all(|host| reports(world, host, "slipring_tombstones_waiting 0").is_ok_and(|is_so| is_so))
    {
        require(world.journal.now_ms() < end_ms, "purge", || "a tombstone stays".to_owned())?;
        world.run_for(100)?;
    }
    Ok(())
}
