//! Wall clocks that are wrong, and the spans in which a wrong clock could win.

use slipring_ring::NodeState;

use crate::world::World;

/// How long a host may take to read the clocks that it reaches again: a round, and the time of an answer.
const READING_MS: u64 = 2_000;

pub(super) fn skew(world: &mut World, host: usize, by_ms: i64) {
    world.host(host).clock.set_skew(by_ms);
    world.journal.count("clock jumps", 1);
}

pub(super) fn jump(world: &mut World, host: usize, by_ms: i64) {
    world.host(host).clock.set_jump(by_ms);
    // The time of a shard stands still while the clocks of its leader disagree, so any jump can delay an expiry there.
    if by_ms < 0 || world.shard_count().is_some() {
        world.ledger.jump_clock_back();
    }
    world.journal.count("clock jumps and back", 1);
}

pub(super) fn drift(world: &mut World, host: usize, ms_per_s: i64) {
    world.host(host).clock.set_drift(ms_per_s);
    world.journal.count("clock drifts", 1);
}

/// Once a clock has jumped back: enters the moments in which some host reaches too few right clocks to outvote it.
pub(crate) fn watch(world: &mut World, now_ms: u64) {
    if world.ledger.has_clock_jumped_back() && world.members().any(|host| !outvotes_wrong_clocks(world, host))
    {
        world.ledger.outvote_by_few(now_ms, now_ms + READING_MS);
    }
}

/// Whether a host reaches the right clocks of a majority of the members, or is down.
fn outvotes_wrong_clocks(world: &World, host: usize) -> bool {
    let Some(node) = world.node(host) else { return true };
    let layout = node.layout();
    let members = layout.nodes().values().filter(|entry| entry.role.state != NodeState::Lost).count();
    let is_right = |other: &usize| world.hosts.get(*other).is_some_and(|other| !other.clock.has_jumped());
    let is_reached = |other: &usize| *other == host || world.network.are_in_touch(host, *other);
    world.members().filter(is_right).filter(is_reached).count() > members / 2
}
