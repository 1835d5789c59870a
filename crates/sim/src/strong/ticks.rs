//! The shards of a node share the work of a tick, however many there are. The disk and the network count it.

use std::sync::Arc;

use futures::future::join_all;
use slipring_model::bucket::ReadMode;

use super::clients::Clients;
use super::latency::{HOSTS, TIMEOUT_MS, connect};
use crate::guest::BUCKET;
use crate::journal::TICK_MS;
use crate::plan::Plan;
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};

const SETTLING_MS: u64 = 10_000;
const CLIENTS: usize = 4;
const PIPELINES: usize = 10;
/// Each pipeline reaches nearly all shards.
const COMMANDS: usize = 128;
/// Gossip, the clocks and the layout group send at most this many messages to each peer during a load.
const OTHER_MESSAGES_MAX: u64 = 40;

/// What a host has done so far.
#[derive(Clone, Copy, Debug)]
struct Work {
    ticks: u64,
    appends: u64,
    syncs: u64,
    messages: u64,
    entries: u64,
}

impl Work {
    fn of(world: &mut World, host: usize) -> Self {
        let metrics = world.node(host).expect("the host is up").metrics();
        let metric = |name: &str| {
            let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
            value.expect("the node has this metric")
        };
        let messages = world.network.messages_of(host);
        let disk = &world.host(host).disks.cells;
        Self {
            ticks: metric("slipring_shard_ticks_total"),
            appends: disk.appends(),
            syncs: disk.syncs(),
            messages,
            entries: metric("slipring_shard_entries_total"),
        }
    }

    fn since(self, before: Self) -> Self {
        Self {
            ticks: self.ticks - before.ticks,
            appends: self.appends - before.appends,
            syncs: self.syncs - before.syncs,
            messages: self.messages - before.messages,
            entries: self.entries - before.entries,
        }
    }
}

/// The work of each host for some pipelines of one command, which all go to the first host.
fn work_for(world: &mut World, command: &'static [&'static str]) -> Result<Vec<Work>, Violation> {
    let before: Vec<_> = (0..HOSTS).map(|host| Work::of(world, host)).collect();
    let clients = (0..CLIENTS).map(|number| {
        let mut client = connect(world, 0);
        async move {
            let keys: Vec<_> = (0..COMMANDS).map(|key| format!("{number}:{key}")).collect();
            let with_key =
                |key| command.iter().map(|word| if *word == "KEY" { key } else { *word }).collect();
            let pipeline: Vec<Vec<&str>> = keys.iter().map(String::as_str).map(with_key).collect();
            for _ in 0..PIPELINES {
                let replies = client.ask_all(BUCKET, &pipeline).await;
                assert!(replies.len() == COMMANDS && replies.iter().all(Result::is_ok), "{replies:?}");
            }
        }
    });
    let running = join_all(clients);
    world.run_task(0, TIMEOUT_MS, running)?.expect("all commands are answered");
    // The followers hear of the last commits.
    world.run_for(50)?;
    Ok(before.into_iter().enumerate().map(|(host, before)| Work::of(world, host).since(before)).collect())
}

#[test]
fn shards_share_one_append_one_sync_and_two_messages_in_a_tick() {
    let peers = HOSTS as u64 - 1;
    let pipelines = (CLIENTS * PIPELINES) as u64;
    for shards in [1, 8, 64] {
        let mut clients = Clients::with_shards(0, shards);
        clients.reads = ReadMode::Lease;
        let mut world = World::new(1, Size { founders: HOSTS, hosts: HOSTS }, Some(Arc::new(clients)));
        world.network.limit_delay(TICK_MS);
        // Each shard needs a partition.
        world.hosts.iter_mut().for_each(|host| host.partition_bits = 6);
        let report = run_world(world, Plan::default(), |world, _| {
            form_cluster(world)?;
            world.run_for(SETTLING_MS)?;
            let writes = work_for(world, &["SET", "KEY", "v"])?;
            let reads = work_for(world, &["GET", "KEY"])?;
            println!("{shards} shards: {writes:?} {reads:?}");
            for (host, work) in writes.iter().enumerate().chain(reads.iter().enumerate()) {
                // A pipeline adds one message for each leading node.
                let forwarded = if host == 0 { pipelines } else { 0 };
                let messages_max = peers * (2 * work.ticks + forwarded + OTHER_MESSAGES_MAX);
                assert!(work.appends <= work.ticks && work.syncs <= work.ticks, "{shards} shards: {work:?}");
                assert!(work.messages <= messages_max, "{shards} shards: {work:?}");
                // Otherwise a tick for each shard would pass too.
                assert!(work.ticks <= 8 * pipelines, "{shards} shards: {work:?}");
            }
            assert!(writes.iter().all(|work| work.appends > 0 && work.syncs > 0), "{writes:?}");
            assert!(reads.iter().all(|work| work.entries + work.appends + work.syncs == 0), "{reads:?}");
            Ok(())
        });
        assert!(report.verdict.is_ok(), "{report}");
    }
}
