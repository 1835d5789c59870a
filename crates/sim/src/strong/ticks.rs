//! The shards of a node share the work of a tick, however many there are, and none holds up the others. The disk and the network count
//! that work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slipring_model::Bug;
use slipring_model::bucket::ReadMode;

use super::clients::Clients;
use super::key_in;
use super::latency::{HOSTS, TIMEOUT_MS, connect};
use crate::guest::BUCKET;
use crate::journal::TICK_MS;
use crate::plan::{Fault, Plan};
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Event, Size, World};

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
    job_messages: u64,
    entries: u64,
    read_rounds: u64,
    elections: u64,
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
            job_messages: metric("slipring_shard_job_messages_total"),
            entries: metric("slipring_shard_entries_total"),
            read_rounds: metric("slipring_shard_read_rounds_total"),
            elections: metric("slipring_shard_elections_total"),
        }
    }

    fn since(self, before: Self) -> Self {
        Self {
            ticks: self.ticks - before.ticks,
            appends: self.appends - before.appends,
            syncs: self.syncs - before.syncs,
            messages: self.messages - before.messages,
            job_messages: self.job_messages - before.job_messages,
            entries: self.entries - before.entries,
            read_rounds: self.read_rounds - before.read_rounds,
            elections: self.elections - before.elections,
        }
    }
}

/// The work of each host for some pipelines of one command, which all go to the first host.
fn work_for(
    world: &mut World,
    clients: usize,
    command: &'static [&'static str],
) -> Result<Vec<Work>, Violation> {
    let before: Vec<_> = (0..HOSTS).map(|host| Work::of(world, host)).collect();
    let clients = (0..clients).map(|number| {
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

/// Runs a scenario in an idle cluster whose bucket has leases.
fn in_cluster(hosts: usize, shards: u8, scenario: impl Fn(&mut World) -> Result<(), Violation>) {
    let mut clients = Clients::with_shards(0, shards);
    clients.reads = ReadMode::Lease;
    let mut world = World::new(1, Size { founders: hosts, hosts }, Some(Arc::new(clients)));
    world.network.limit_delay(TICK_MS);
    // Each shard needs a partition.
    world.hosts.iter_mut().for_each(|host| host.partition_bits = 6);
    let report = run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        world.run_for(SETTLING_MS)?;
        scenario(world)
    });
    assert!(report.verdict.is_ok(), "{report}");
}

fn led_by(world: &World, host: usize) -> Vec<u8> {
    let node = world.node(host).expect("the host is up");
    node.shards().iter().filter(|own| own.leader == Some(node.id())).map(|own| own.shard).collect()
}

fn key_of(shard: u8, shards: u8) -> String {
    String::from_utf8_lossy(&key_in(shard, shards, "tick")).into_owned()
}

/// Sends one pipeline, in which each key follows the first word of `command`. Returns for each key whether it got no error.
async fn ask_each(client: &mut Redis, command: &[&str], keys: &[String]) -> Vec<bool> {
    let with_key = |key| [&command[..1], &[key], &command[1..]].concat();
    let pipeline: Vec<Vec<&str>> = keys.iter().map(String::as_str).map(with_key).collect();
    client.ask_all(BUCKET, &pipeline).await.iter().map(Result::is_ok).collect()
}

#[test]
fn shards_share_one_append_one_sync_and_two_messages_in_a_tick() {
    let peers = HOSTS as u64 - 1;
    let pipelines = (CLIENTS * PIPELINES) as u64;
    for shards in [1, 8, 64] {
        in_cluster(HOSTS, shards, |world| {
            let writes = work_for(world, CLIENTS, &["SET", "KEY", "v"])?;
            let reads = work_for(world, CLIENTS, &["GET", "KEY"])?;
            println!("{shards} shards: {writes:?} {reads:?}");
            for work in writes.iter().chain(&reads) {
                let messages_max = work.job_messages + peers * (2 * work.ticks + OTHER_MESSAGES_MAX);
                assert!(work.appends <= work.ticks && work.syncs <= work.ticks, "{shards} shards: {work:?}");
                assert!(work.messages <= messages_max, "{shards} shards: {work:?}");
                // Otherwise a tick for each shard would pass too.
                assert!(work.ticks <= 8 * pipelines, "{shards} shards: {work:?}");
            }
            assert!(writes.iter().all(|work| work.appends > 0 && work.syncs > 0), "{writes:?}");
            assert!(reads.iter().all(|work| work.entries + work.appends + work.syncs == 0), "{reads:?}");

            // A lone client shares its messages with nobody.
            let leading_peers = (1..HOSTS).filter(|host| !led_by(world, *host).is_empty()).count();
            assert!(shards == 1 || leading_peers == HOSTS - 1);
            for command in [&["SET", "KEY", "v"][..], &["GET", "KEY"]] {
                let work = work_for(world, 1, command)?[0];
                assert_eq!(
                    work.job_messages,
                    (PIPELINES * leading_peers) as u64,
                    "{shards} shards: {work:?}"
                );
            }
            Ok(())
        });
    }
}

#[test]
fn slow_sync_delays_no_read_under_a_lease_and_costs_no_lead() {
    const SHARDS: u8 = 8;
    const SYNC_MS: u64 = 400;
    const READS: u64 = 200;
    in_cluster(HOSTS, SHARDS, |world| {
        let before: Vec<_> = (0..HOSTS).map(|host| Work::of(world, host)).collect();
        for host in 0..HOSTS {
            world.schedule(0, Event::Begin(Fault::SlowDisk { host, by_ms: SYNC_MS, for_ms: TIMEOUT_MS }));
        }
        let keys: Vec<_> = (0..SHARDS).map(|shard| key_of(shard, SHARDS)).collect();
        let (mut writer, mut reader) = (connect(world, 0), connect(world, 0));
        let journal = Arc::clone(&world.journal);
        let running = async move {
            let timed = async |client: &mut Redis, command: &[&str]| {
                let began_ms = journal.now_ms();
                assert_eq!(ask_each(client, command, &keys).await, [true; SHARDS as usize]);
                journal.now_ms() - began_ms
            };
            let writing = async {
                for _ in 0..4 {
                    assert!(timed(&mut writer, &["SET", "v"]).await >= SYNC_MS);
                }
            };
            let reading = async {
                let mut times = Vec::new();
                for _ in 0..READS {
                    times.push(timed(&mut reader, &["GET"]).await);
                    tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
                }
                times
            };
            futures::join!(writing, reading).1
        };
        let times = world.run_task(0, TIMEOUT_MS, running)?.expect("all commands are answered");
        // The first reads obtain the leases. The others take one round trip to the other leaders.
        assert!(times[3..].iter().all(|took_ms| *took_ms <= 4 * TICK_MS), "{times:?}");
        for (host, before) in before.into_iter().enumerate() {
            let work = Work::of(world, host).since(before);
            assert!(work.elections == 0 && work.read_rounds < READS / 10, "{work:?}");
        }
        Ok(())
    });
}

#[test]
fn shards_without_a_majority_hold_up_no_other_shard() {
    const SHARDS: u8 = 64;
    in_cluster(5, SHARDS, |world| {
        world.kill(3, false);
        world.kill(4, false);
        world.run_for(3_000)?;
        let led: BTreeSet<u8> = (0..3).flat_map(|host| led_by(world, host)).collect();
        assert!((1..usize::from(SHARDS)).contains(&led.len()), "{led:?}");
        let all: Vec<_> = (0..SHARDS).map(|shard| key_of(shard, SHARDS)).collect();
        let healthy: Vec<_> = led.iter().map(|shard| key_of(*shard, SHARDS)).collect();
        let (mut stuck, mut other) = (connect(world, 0), connect(world, 0));
        let journal = Arc::clone(&world.journal);
        let running = async move {
            let beside = async {
                for _ in 0..20 {
                    let began_ms = journal.now_ms();
                    assert!(ask_each(&mut other, &["INCR"], &healthy).await.iter().all(|is_done| *is_done));
                    assert!(journal.now_ms() - began_ms <= 50, "{} ms", journal.now_ms() - began_ms);
                }
            };
            futures::join!(ask_each(&mut stuck, &["INCR"], &all), beside).0
        };
        let are_done = world.run_task(0, TIMEOUT_MS, running)?.expect("all commands are answered");
        assert_eq!(are_done, Vec::from_iter((0..SHARDS).map(|shard| led.contains(&shard))));
        Ok(())
    });
}

/// Whether a pipeline over several shards gets a reply for a write that is then lost with its leader.
fn loses_acknowledged_write() -> bool {
    const SHARDS: u8 = 8;
    let has_lost = std::cell::Cell::new(false);
    in_cluster(HOSTS, SHARDS, |world| {
        let keys: Vec<_> = led_by(world, 0).into_iter().map(|shard| key_of(shard, SHARDS)).collect();
        assert!(keys.len() > 1);
        let mut writer = connect(world, 0);
        world.schedule(0, Event::Begin(Fault::Isolate { host: 0, for_ms: 10 * TIMEOUT_MS }));
        world.run_for(2 * TICK_MS)?;
        let written = keys.clone();
        let writing = async move { ask_each(&mut writer, &["SET", "v"], &written).await };
        let are_done = world.run_task(0, TIMEOUT_MS, writing)?.expect("all commands are answered");
        world.kill(0, true);
        world.run_for(3_000)?;
        for (key, _) in keys.into_iter().zip(are_done).filter(|(_, is_done)| *is_done) {
            let mut reader = connect(world, 1);
            let reading = async move { reader.ask_any(BUCKET, &["EXISTS", &key]).await };
            let found =
                world.run_task(1, TIMEOUT_MS, reading)?.flatten().expect("a reply").expect("a leader");
            has_lost.set(has_lost.get() || found != ["1"]);
        }
        Ok(())
    });
    has_lost.get()
}

#[test]
fn pipeline_is_answered_only_after_the_commit_of_its_last_shard() {
    assert!(!loses_acknowledged_write());
    let _planted = Bug("ReplyBeforeLastShard").plant();
    assert!(loses_acknowledged_write());
}
