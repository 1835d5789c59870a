//! A tombstone stays until the last replica has it on its disk, and goes afterwards. A counter that begins again stays exact.

use slipring_kv::{KV, Request};
use slipring_node::CallOptions;

use super::{
    HOSTS, PATIENCE_MS, become_whole, key_of, node, perform, record_of, reports, require, set, write,
};
use crate::history::{Action, BucketKind, Outcome};
use crate::violation::Violation;
use crate::world::World;

const BUCKET: BucketKind = BucketKind::Buffered;
const LAST: usize = 2;
/// The time for many rounds, in simulated milliseconds.
const ROUNDS_MS: u64 = 15_000;
/// The delay of the messages from the leader of the layout group to one replica.
const LATE_MS: u64 = 50;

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

/// One replica overwrites the tombstone of a counter, while the others have removed it and count again.
///
/// The new value has the baseline of the old sum, which must not count against the new sum of the same actor.
pub(crate) fn with_new_sum(world: &mut World) -> Result<(), Violation> {
    let leader = node(world, 0)?.layout_group().leader;
    let first =
        (0..=LAST).find(|host| world.node(*host).is_some_and(|node| Some(node.id()) == leader)).unwrap_or(0);
    let (late, other) = ((first + 1) % HOSTS, (first + 2) % HOSTS);
    let (key, network) = (key_of(world, first, BUCKET)?, world.network.clone());
    add(world, first, &key, 10)?;
    write(world, first, BUCKET, &key, Action::Delete)?;
    // The late replica confirms the last round, and is cut off before it learns the result.
    network.slow(first, late, LATE_MS);
    wait_for_removal(world, first, &key)?;
    for host in [first, other] {
        network.block(host, late);
        network.block(late, host);
    }
    wait_for_removal(world, other, &key)?;
    require(!record_of(world, late, BUCKET, &key).is_empty(), "drill", || {
        "all have purged at once".to_owned()
    })?;
    let (alone, name) = (node(world, late)?, key.clone().into());
    let options = CallOptions { write_acks: Some(1), stays_here: true, ..CallOptions::default() };
    let put = async move { alone.call(&KV, BUCKET.id(), name, Request::set("100".into()), options).await };
    let written = world.run_task(late, PATIENCE_MS, put)?;
    require(matches!(written, Some(Ok(_))), "serving", || format!("a write with one ack: {written:?}"))?;
    add(world, first, &key, 1)?;
    network.heal();
    world.run_for(ROUNDS_MS)?;
    become_whole(world)?;
    let total = perform(world, late, BUCKET, &key, Action::Total)?;
    require(total == Outcome::Counted(101), "counters", || format!("100 and a concurrent 1 make {total:?}"))
}

/// Begins a counter.
fn add(world: &mut World, host: usize, key: &str, delta: i64) -> Result<(), Violation> {
    let outcome = perform(world, host, BUCKET, key, Action::Add(delta))?;
    require(outcome == Outcome::Added(delta), "serving", || {
        format!("the first increment of {key}: {outcome:?}")
    })
}

/// Ends as soon as a host has no record of a key.
fn wait_for_removal(world: &mut World, host: usize, key: &str) -> Result<(), Violation> {
    let end_ms = world.journal.now_ms() + PATIENCE_MS;
    while !record_of(world, host, BUCKET, key).is_empty() {
        require(world.journal.now_ms() < end_ms, "purge", || format!("the tombstone of {key} stays"))?;
        world.run_for(LATE_MS / 10)?;
    }
    Ok(())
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
