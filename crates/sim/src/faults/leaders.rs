//! Faults that strike the leader of a shard.

use super::begin;
use crate::guest::BUCKET;
use crate::journal::TICK_MS;
use crate::plan::{Fault, Harm};
use crate::world::{Event, World};

/// How long a node has to shut down before its process ends, in milliseconds.
const STOPPING_MS: u64 = 300;
/// How long a frozen leader hears nothing after it has woken, in milliseconds.
const DEAF_MS: u64 = 400;

/// Strikes the leader of a shard; if it has none, tries again in the next tick.
pub(super) fn harm(world: &mut World, shard: u8, harm: Harm, for_ms: u64) {
    let Some(count) = world.shard_count() else { return };
    let Some(host) = leader(world, shard % count) else {
        return world.schedule(TICK_MS, Event::Harm { shard, harm, for_ms });
    };
    world.journal.note(format_args!("host {host} leads shard {}: {harm:?}", shard % count));
    world.journal.count("leaders struck", 1);
    let others = (0..world.hosts.len()).filter(|other| *other != host);
    match harm {
        Harm::Kill => begin(world, Fault::Kill { host, down_ms: for_ms, loses_power: false }),
        Harm::PowerLoss => begin(world, Fault::Kill { host, down_ms: for_ms, loses_power: true }),
        Harm::Stop => stop(world, host, for_ms),
        Harm::Pause => begin(world, Fault::Pause { host, for_ms }),
        Harm::Isolate => begin(world, Fault::Isolate { host, for_ms }),
        Harm::Freeze => {
            others.for_each(|from| begin(world, Fault::Cut { from, to: host, for_ms: for_ms + DEAF_MS }));
            begin(world, Fault::Pause { host, for_ms });
        }
        Harm::Deafen => others.for_each(|from| begin(world, Fault::Cut { from, to: host, for_ms })),
        Harm::Mute => others.for_each(|to| begin(world, Fault::Cut { from: host, to, for_ms })),
    }
}

/// The host that leads a shard in the latest term.
pub(crate) fn leader(world: &World, shard: u8) -> Option<usize> {
    let term = |host: usize| {
        let node = world.node(host)?;
        let own = node.shards().into_iter().find(|own| (own.bucket, own.shard) == (BUCKET.0, shard))?;
        let own = Some(own).filter(|own| own.leader == Some(node.id()))?;
        Some((own.term, host))
    };
    world.members().filter_map(term).max().map(|(_, host)| host)
}

fn stop(world: &mut World, host: usize, down_ms: u64) {
    let Some(node) = world.node(host) else { return };
    world.journal.count("planned stops", 1);
    world.host(host).is_stopping = true;
    // A failed last flush is the effect of another fault.
    world.spawn_on(host, async move { drop(node.shutdown().await) });
    world.schedule(STOPPING_MS, Event::Begin(Fault::Kill { host, down_ms, loses_power: false }));
}
