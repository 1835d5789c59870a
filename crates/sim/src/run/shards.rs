//! A part of the last phase with a strong bucket: each shard has a leader and the voters that the layout names, their
//! records are equal byte for byte, and no other host keeps any. Each page has one owner, and the totals equal a recount.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use slipring_model::{NodeId, Position};
use slipring_node::{Internals, OwnShard};
use slipring_ring::{Layout, SplitStage};
use slipring_service::ledger::line_number;
use slipring_types::recount;

use super::HEALING_MS;
use super::copies::{is_down, records};
use crate::guest::BUCKET;
use crate::host::Host;
use crate::violation::Violation;
use crate::world::World;

/// Between two looks at all replicas, in simulated milliseconds.
const LOOK_EVERY_MS: u64 = 250;

/// Waits until every shard is whole.
pub(crate) fn converge(world: &mut World) -> Result<(), Violation> {
    let end_ms = world.journal.now_ms() + HEALING_MS;
    loop {
        let count = world.shard_count().unwrap_or(0);
        match check_no_split(world)
            .and_then(|()| (0..count).try_for_each(|shard| check_shard(world, shard, count)))
        {
            Err(violation) if world.journal.now_ms() >= end_ms => return Err(violation),
            Err(_) => world.run_for(LOOK_EVERY_MS)?,
            Ok(()) => break,
        }
    }
    world.members().for_each(|host| world.count_shard_events(host));
    Ok(())
}

fn check_no_split(world: &World) -> Result<(), Violation> {
    let mut layouts = world.members().filter_map(|host| Some((host, world.node(host)?.layout())));
    let unfinished = |(host, layout): (usize, Arc<Layout>)| {
        let stage = layout.split_stage(BUCKET)?;
        // The shards do not double while a replica is away.
        (stage == SplitStage::Doubled || !is_replica_away(world, &layout)).then_some((host, stage))
    };
    match layouts.find_map(unfinished) {
        Some((host, stage)) => {
            Err(Violation::new("settling", format!("host {host} still sees a split: {stage:?}")))
        }
        None => Ok(()),
    }
}

fn is_replica_away(world: &World, layout: &Layout) -> bool {
    let running: BTreeSet<NodeId> = world.members().filter_map(|host| Some(world.node(host)?.id())).collect();
    let shards =
        (0..world.shard_count().unwrap_or(0)).filter_map(|shard| layout.shard_holders(BUCKET, shard));
    shards.flat_map(|holders| &holders.replicas).any(|replica| !running.contains(&replica.node))
}

fn check_shard(world: &World, shard: u8, count: u8) -> Result<(), Violation> {
    let range = Position::of_shard(shard, count);
    let mut replicas = Vec::new();
    for host in world.members().filter_map(|host| world.hosts.get(host)) {
        let node = host.node().ok_or_else(|| is_down(host.index))?;
        // The checks below read the disks.
        Internals::of(&node)
            .checkpoint_tables(BUCKET)
            .map_err(|error| Violation::new("settling", error.to_string()))?;
        let layout = node.layout();
        let placed = layout.shard_holders(BUCKET, shard).map_or(&[][..], |holders| &holders.replicas);
        let own = node.shards().into_iter().find(|own| (own.bucket, own.shard) == (BUCKET.0, shard));
        match (placed.iter().any(|replica| replica.node == node.id()), own) {
            (true, Some(own)) if own.is_voter && own.is_whole => replicas.push((host, own)),
            (true, own) => {
                let story = format!("host {} is no whole voter of shard {shard}: {own:?}", host.index);
                return Err(Violation::new("settling", story));
            }
            (false, None) if records(&host.disks.cells, BUCKET, range.clone())?.is_empty() => {}
            (false, own) => {
                let story = format!("host {} keeps shard {shard} or its records: {own:?}", host.index);
                return Err(Violation::new("leftovers", story));
            }
        }
    }
    check_leader(&replicas)?;
    compare(&replicas, &range)?;
    for (host, _) in replicas.iter().take(1) {
        if records(&host.disks.cells, BUCKET, range.clone())?.keys().any(|name| line_number(name).is_some()) {
            return Err(Violation::new(
                "leftovers",
                format!("shard {shard} keeps a prepared transaction or a decision"),
            ));
        }
    }
    // An unsafe recovery keeps records of different revisions, and the totals of one.
    if world.ledger.majority_lost_ms().is_some() {
        return Ok(());
    }
    replicas.iter().try_for_each(|(host, own)| check_totals(host, own, &range))
}

fn check_totals(host: &Host, own: &OwnShard, range: &RangeInclusive<Position>) -> Result<(), Violation> {
    let counted = recount(&records(&host.disks.cells, BUCKET, range.clone())?)
        .map_err(|story| Violation::new("pages", story))?;
    let node = host.node().ok_or_else(|| is_down(host.index))?;
    let totals = Internals::of(&node)
        .shard_totals(BUCKET, *range.start())
        .map(|totals| (totals.keys, totals.ending, own.bytes));
    if totals == Some((counted.keys, counted.ending, counted.bytes)) {
        return Ok(());
    }
    Err(Violation::new(
        "totals",
        format!("host {} has the totals {totals:?}, and its records give {counted:?}", host.index),
    ))
}

/// All replicas follow one of them, and have applied the same entries.
fn check_leader(replicas: &[(&Host, OwnShard)]) -> Result<(), Violation> {
    let states: BTreeSet<(Option<NodeId>, u64, u64)> =
        replicas.iter().map(|(_, own)| (own.leader, own.term, own.applied)).collect();
    if states.len() == 1 && replicas.iter().any(|(host, own)| own.leader == Some(host.node_id)) {
        return Ok(());
    }
    let views: Vec<_> = replicas.iter().map(|(host, own)| (host.index, own)).collect();
    Err(Violation::new("settling", format!("the replicas do not follow one leader: {views:?}")))
}

fn compare(replicas: &[(&Host, OwnShard)], range: &RangeInclusive<Position>) -> Result<(), Violation> {
    let read = |host: &Host| records(&host.disks.cells, BUCKET, range.clone());
    for ((one, _), (other, _)) in replicas.iter().zip(replicas.iter().skip(1)) {
        let (ones, others) = (read(one)?, read(other)?);
        if let Some(key) = ones.keys().chain(others.keys()).find(|key| ones.get(*key) != others.get(*key)) {
            let story = format!(
                "{} differs: host {} has {:?}, host {} has {:?}",
                String::from_utf8_lossy(key),
                one.index,
                ones.get(key),
                other.index,
                others.get(key)
            );
            return Err(Violation::new("convergence", story));
        }
    }
    Ok(())
}
