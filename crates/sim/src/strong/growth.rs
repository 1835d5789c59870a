//! A cluster without faults whose buckets split until they have the most shards, and the work that its commands then cause.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use slipring_model::{BucketId, BucketPolicy, limits};
use slipring_node::{Internals, Node};
use slipring_ring::Command;

use crate::plan::Plan;
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Size, World};

const PARTITION_BITS: u8 = 8;
/// With these keys, each of the most shards is still too large.
const BALLAST_KEYS: usize = 4_096;
const BALLAST_BYTES: usize = 100;
const STEP_MS: u64 = 60_000;
const GROWING_MS: u64 = 600_000;
/// The time in which new leaders take over, and all nodes learn of them.
const SETTLING_MS: u64 = 15_000;
const CLIENTS_PER_HOST: u64 = 8;
const COMMANDS_PER_CLIENT: u64 = 100;

/// The figures of each host.
#[derive(Debug, Default)]
pub struct Shares {
    /// The messages that it has sent during the commands, for any reason.
    pub messages: Vec<u64>,
    /// Its replicas of shards.
    pub replicas: Vec<u64>,
    /// The shards that it leads.
    pub leaders: Vec<u64>,
    /// The bytes of its replicas.
    pub bytes: Vec<u64>,
}

impl Shares {
    /// The mean number of messages between nodes for a `GET` or a `SET`.
    #[must_use]
    pub fn messages_per_command(&self) -> f64 {
        let commands = self.messages.len() as u64 * CLIENTS_PER_HOST * COMMANDS_PER_CLIENT;
        self.messages.iter().sum::<u64>() as f64 / commands as f64
    }
}

/// Grows the given number of buckets on the given number of hosts in three zones. Then the clients of each host read and write random
/// keys.
///
/// # Errors
/// The story of a run that has failed.
pub fn run(hosts: usize, buckets: usize) -> Result<Shares, String> {
    let mut world = World::new(0, Size { founders: hosts, hosts }, None);
    for host in &mut world.hosts {
        (host.zone, host.partition_bits) = (Some(format!("zone-{}", host.index % 3)), PARTITION_BITS);
    }
    let mut shares = Shares::default();
    let report = run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        let buckets: Vec<_> = (0..buckets).map(|number| create(world, number)).collect::<Result<_, _>>()?;
        let is_grown = |node: &Node| {
            let layout = node.layout();
            let shards = |bucket| layout.buckets().get(bucket).and_then(|entry| entry.policy.shards);
            !layout.is_moving()
                && buckets.iter().all(|bucket| {
                    shards(bucket) == Some(limits::BUCKET_SHARDS_MAX) && layout.split_stage(*bucket).is_none()
                })
        };
        if !world.run_until(GROWING_MS, |world| world.node(0).as_ref().is_some_and(is_grown))? {
            return Err(failed("the buckets have not grown"));
        }
        world.run_for(SETTLING_MS)?;
        // The first commands find the leaders.
        send_commands(world, &buckets)?;
        let sent = |world: &World| (0..hosts).map(|host| world.network.messages_of(host)).collect::<Vec<_>>();
        let before = sent(world);
        send_commands(world, &buckets)?;
        shares.messages = sent(world).iter().zip(before).map(|(after, before)| after - before).collect();
        for node in (0..hosts).filter_map(|host| world.node(host)) {
            let own = node.shards();
            shares.replicas.push(own.len() as u64);
            shares.leaders.push(own.iter().filter(|own| own.leader == Some(node.id())).count() as u64);
            shares.bytes.push(own.iter().map(|own| own.bytes).sum());
        }
        Ok(())
    });
    report.verdict.as_ref().map(|()| shares).map_err(|_| report.story())
}

/// Creates a bucket with one shard that is much too large.
fn create(world: &mut World, number: usize) -> Result<BucketId, Violation> {
    let (node, mut client) = connect(world, 0)?;
    let creating = async move {
        let name = format!("growing-{number}").parse().ok()?;
        node.propose(Command::CreateBucket { name, policy: BucketPolicy::strong() }).await.ok()?;
        // The node that has proposed a change learns of it like any other.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let bucket = *node.layout().buckets().keys().next_back()?;
        let (keys, value) =
            (Vec::from_iter((0..BALLAST_KEYS).map(|key| key.to_string())), "x".repeat(BALLAST_BYTES));
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
        client.ask_any(bucket, &Vec::from_iter(["MSET"].into_iter().chain(pairs))).await?.ok()?;
        Internals::of(&node).set_shard_bytes(bucket, Some(limits::SHARD_BYTES_MIN), None).await.ok()?;
        Some(bucket)
    };
    world.run_task(0, STEP_MS, creating)?.flatten().ok_or_else(|| failed("a bucket could not be filled"))
}

fn send_commands(world: &mut World, buckets: &[BucketId]) -> Result<(), Violation> {
    let (done, hosts) = (Arc::new(AtomicU64::new(0)), world.hosts.len());
    let mut seeds = Rng::with_seed(world.journal.now_ms());
    for host in 0..hosts {
        for bucket in buckets.iter().copied().cycle().take(CLIENTS_PER_HOST as usize) {
            let ((_, mut client), done, mut rng) = (connect(world, host)?, Arc::clone(&done), seeds.fork());
            world.spawn_on(host, async move {
                let value = "y".repeat(BALLAST_BYTES);
                for _ in 0..COMMANDS_PER_CLIENT {
                    let key = rng.usize(..BALLAST_KEYS).to_string();
                    let command: &[&str] = if rng.bool() { &["GET", &key] } else { &["SET", &key, &value] };
                    if let Some(Ok(_)) = client.ask_any(bucket, command).await {
                        done.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    }
    let all = hosts as u64 * CLIENTS_PER_HOST * COMMANDS_PER_CLIENT;
    let is_done = world.run_until(STEP_MS, |_| done.load(Ordering::Relaxed) == all)?;
    if is_done { Ok(()) } else { Err(failed("a command has failed")) }
}

fn connect(world: &World, host: usize) -> Result<(Node, Redis), Violation> {
    let node = world.node(host).ok_or_else(|| failed("a host is down"))?;
    Ok((node.clone(), Redis::new(node, format!("client-{host}"), Arc::clone(&world.workload))))
}

fn failed(story: &str) -> Violation {
    Violation::new("growth", story.to_owned())
}
