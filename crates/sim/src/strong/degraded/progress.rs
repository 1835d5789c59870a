//! The checker of progress and leader stability. Clients increment one counter in each shard, so every reply is known beforehand.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::guest::BUCKET;
use crate::strong::key_in;
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::World;

/// The request timeout of the nodes. A write needs up to two syncs, and an election before it needs four.
pub(super) const TIMEOUT_MS: u64 = 20_000;
/// Leaders must stay for this long: two election timeouts.
const STEADY_MS: u64 = 3_000;
/// The pause between two rounds of writes.
const PAUSE_MS: u64 = 200;

/// The highest term of each shard.
pub(super) type Terms = BTreeMap<u8, u64>;

#[derive(Clone)]
pub(super) struct Progress {
    shards: u8,
    /// The value of each counter.
    count: usize,
}

impl Progress {
    pub(super) fn new(shards: u8) -> Self {
        Self { shards, count: 0 }
    }

    /// Increments each counter through each of these hosts, all at once.
    pub(super) fn write(&mut self, world: &mut World, hosts: &[usize]) -> Result<(), Violation> {
        let replies = Arc::new(Mutex::new(Vec::new()));
        let mut expected = Vec::new();
        for shard in 0..self.shards {
            for (host, count) in hosts.iter().zip(self.count + 1..) {
                expected.push((shard, Some(Ok(vec![count.to_string()]))));
                let key = key_in(shard, self.shards, "counter");
                let mut client = connect(world, *host)?;
                let replies = Arc::clone(&replies);
                world.spawn_on(*host, async move {
                    let reply = client.ask_any(BUCKET, &["INCR", &String::from_utf8_lossy(&key)]).await;
                    replies.lock().push((shard, reply));
                });
            }
        }
        let has_all = world.run_until(TIMEOUT_MS, |_| replies.lock().len() == expected.len())?;
        let replies = replies.lock();
        if !has_all || replies.iter().any(|(_, reply)| !matches!(reply, Some(Ok(_)))) {
            return Err(Violation::new("progress", format!("hosts {hosts:?} answer only {replies:?}")));
        }
        if !expected.iter().all(|reply| replies.contains(reply)) {
            return Err(Violation::new(
                "no_lost_write",
                format!("increments of {} give {replies:?}", self.count),
            ));
        }
        self.count += hosts.len();
        world.journal.count("increments checked", expected.len() as u64);
        Ok(())
    }

    /// Writes for some seconds, in which no shard may hold an election.
    pub(super) fn write_steadily(&mut self, world: &mut World, hosts: &[usize]) -> Result<(), Violation> {
        let before = terms(world);
        let end_ms = world.journal.now_ms() + STEADY_MS;
        while world.journal.now_ms() < end_ms {
            self.write(world, hosts)?;
            world.run_for(PAUSE_MS)?;
        }
        check_stable(world, &before)
    }
}

pub(super) fn write_large(world: &mut World, host: usize, bytes: usize) -> Result<(), Violation> {
    let mut client = connect(world, host)?;
    let writing = async move { client.ask_any(BUCKET, &["SET", "large", &"x".repeat(bytes)]).await };
    match world.run_task(host, TIMEOUT_MS, writing)?.flatten() {
        Some(Ok(_)) => Ok(()),
        reply => Err(Violation::new("progress", format!("a write of {bytes} bytes gets {reply:?}"))),
    }
}

pub(super) fn terms(world: &World) -> Terms {
    let mut terms = Terms::new();
    for replica in world.members().filter_map(|host| world.node(host)).flat_map(|node| node.shards()) {
        let term = terms.entry(replica.shard).or_default();
        *term = replica.term.max(*term);
    }
    terms
}

pub(super) fn check_stable(world: &World, before: &Terms) -> Result<(), Violation> {
    let now = terms(world);
    if now == *before {
        return Ok(());
    }
    Err(Violation::new(
        "stability",
        format!("no leader has failed, but the terms went from {before:?} to {now:?}"),
    ))
}

fn connect(world: &World, host: usize) -> Result<Redis, Violation> {
    let node = world.node(host).ok_or_else(|| Violation::new("progress", format!("host {host} is down")))?;
    Ok(Redis::new(node, format!("client-{host}"), Arc::clone(&world.workload)))
}
