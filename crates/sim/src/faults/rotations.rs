//! Replacements of the authority, and nodes that die at one of their steps.

use fastrand::Rng;
use slipring_model::AuthorityId;
use slipring_ring::Trust;

use crate::journal::TICK_MS;
use crate::plan::{Crash, Fault, RotationStep, Victims};
use crate::world::{Event, Rotation, World};

/// The rest between two orders, in milliseconds.
const ORDERS_APART_MS: u64 = 1_000;
/// The longest time from a step to a death, in milliseconds. During this time, only some members know the step.
const CRASH_DELAY_MS_MAX: u64 = 30;

/// Orders a replacement until it has begun, and then waits for the step of its crash.
pub(super) fn advance(world: &mut World, mut rotation: Rotation) {
    let now_ms = world.journal.now_ms();
    let mut rng = Rng::with_seed(world.seed ^ now_ms << 32);
    let newest = world.layouts().map(|(_, layout)| layout).max_by_key(|layout| layout.epoch());
    let trust = newest.as_ref().and_then(|layout| layout.trust());
    let step = trust.and_then(|trust| step_of(trust, *rotation.former.get_or_insert(trust.signer.id)));
    match (step, rotation.crash) {
        (Some(_), None) => return,
        (Some(step), Some(crash)) if step >= crash.step => return kill(world, crash, &mut rng),
        (None, _) if now_ms >= rotation.order_at_ms => {
            rotation.order_at_ms = now_ms + ORDERS_APART_MS;
            order(world, &mut rng);
        }
        _ => {}
    }
    world.schedule(TICK_MS, Event::Rotate(rotation));
}

/// The step that the replacement of `former` has reached. `None` if it has not begun.
fn step_of(trust: &Trust, former: AuthorityId) -> Option<RotationStep> {
    if trust.signer.id == former {
        return trust.next.as_ref().map(|_| RotationStep::Prepared);
    }
    Some(if trust.trusted().contains(&former) { RotationStep::Signing } else { RotationStep::Finished })
}

fn order(world: &mut World, rng: &mut Rng) {
    let up: Vec<_> = world.members().filter_map(|host| Some((host, world.node(host)?))).collect();
    if let Some((host, node)) = rng.choice(up) {
        // The layout shows the outcome.
        world.spawn_on(host, async move { drop(node.replace_authority().await) });
    }
}

fn kill(world: &mut World, crash: Crash, rng: &mut Rng) {
    let leads = |host: &usize| world.node(*host).is_some_and(|node| node.layout_group().is_leading);
    let (leaders, followers): (Vec<_>, Vec<_>) = world.members().partition(leads);
    let hosts = match crash.victims {
        Victims::Leader => leaders,
        Victims::Follower => rng.choice(followers).into_iter().collect(),
        Victims::All => world.members().collect(),
    };
    for host in hosts {
        world.journal.count("deaths during a rotation", 1);
        let death = Fault::Kill { host, down_ms: crash.down_ms, loses_power: rng.bool() };
        world.schedule(rng.u64(..=CRASH_DELAY_MS_MAX), Event::Begin(death));
    }
}
