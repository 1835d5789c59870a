//! The clients of a conversion. Each item is added once and removed at most once, so its replies alone say whether it must exist.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use parking_lot::Mutex;

use crate::drills::{node, require};
use crate::history::BucketKind;
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::World;

pub(super) const BUCKET: BucketKind = BucketKind::Fsync;
const CLIENTS_PER_HOST: usize = 3;
const READ_MS: u64 = 60_000;
/// The commands that add an item, remove it, and count it. The name of the item replaces the question mark.
const KINDS: [[&str; 3]; 5] = [
    ["SET ? value", "DEL ?", "EXISTS ?"],
    ["HSET ? a 1 b 2", "DEL ?", "HEXISTS ? b"],
    ["HSET hash ? value", "HDEL hash ?", "HEXISTS hash ?"],
    ["SADD set ?", "SREM set ?", "SISMEMBER set ?"],
    ["ZADD sorted 1 ?", "ZREM sorted ?", "ZSCORE sorted ?"],
];

type Reply = Option<Result<Vec<String>, String>>;

#[derive(Clone, Default)]
pub(super) struct Clients(Arc<Mutex<Expected>>);

#[derive(Default)]
struct Expected {
    /// Clients end when this changes.
    phase: u32,
    started: u64,
    /// The least and the most number that each read may return.
    bounds: BTreeMap<String, (i64, i64)>,
    /// The errors that clients have received.
    troubles: Vec<String>,
    stale_reads: Vec<String>,
}

impl Clients {
    pub(super) fn start(&self, world: &mut World, host: usize) -> Result<(), Violation> {
        for _ in 0..CLIENTS_PER_HOST {
            let mut expected = self.0.lock();
            expected.started += 1;
            let name = format!("client-{}", expected.started);
            let redis = Redis::new(node(world, host)?, name.clone(), Arc::clone(&world.workload));
            let rng = Rng::with_seed(world.seed << 16 | expected.started);
            world.spawn_on(host, self.clone().write(redis, name, expected.phase, rng));
        }
        Ok(())
    }

    pub(super) fn stop(&self) {
        self.0.lock().phase += 1;
    }

    pub(super) fn take_troubles(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().troubles)
    }

    async fn write(self, mut redis: Redis, name: String, phase: u32, mut rng: Rng) {
        let mut added = Vec::<(String, String)>::new();
        for number in (0..).take_while(|_| self.0.lock().phase == phase) {
            let kind = rng.choice(KINDS).expect("there are kinds");
            let [add, remove, read] = kind.map(|line| line.replace('?', &format!("{name}.{number}")));
            match rng.u8(..8) {
                0 => _ = self.change(&mut redis, "INCR counter", "GET counter", 1).await,
                1 | 2 if !added.is_empty() => {
                    let (remove, read) = added.swap_remove(rng.usize(..added.len()));
                    self.change(&mut redis, &remove, &read, -1).await;
                }
                3 if !added.is_empty() => {
                    let (_, read) = added.last().expect("it is not empty");
                    if number_in(&ask(&mut redis, read).await) == Some(0) {
                        self.0.lock().stale_reads.push(read.clone());
                    }
                }
                _ => {
                    let is_added = self.change(&mut redis, &add, &read, 1).await;
                    added.extend(is_added.then_some((remove, read)));
                }
            }
            tokio::time::sleep(Duration::from_millis(rng.u64(1..20))).await;
        }
    }

    /// Sends a command that changes the result of `read` by `step`. Returns whether it is acknowledged.
    async fn change(&self, redis: &mut Redis, command: &str, read: &str, step: i64) -> bool {
        let shift = |least, most| {
            let mut expected = self.0.lock();
            let bounds = expected.bounds.entry(read.to_owned()).or_default();
            *bounds = (bounds.0 + least, bounds.1 + most);
        };
        shift(step.min(0), step.max(0));
        let reply = ask(redis, command).await;
        match &reply {
            Some(Ok(_)) => {
                shift(step.max(0), step.min(0));
                return true;
            }
            Some(Err(error)) if !error.starts_with("UNKNOWN") => shift(-step.min(0), -step.max(0)),
            _ => {}
        }
        self.0.lock().troubles.push(format!("{command}: {reply:?}"));
        false
    }

    /// Reads every item. A write that is still in flight has widened its bounds already.
    pub(super) fn check(&self, world: &mut World) -> Result<(), Violation> {
        let bounds = self.0.lock().bounds.clone();
        let reads: Vec<String> = bounds.keys().cloned().collect();
        let mut redis = Redis::new(node(world, 0)?, "checker".to_owned(), Arc::clone(&world.workload));
        let read_all = async move {
            let mut numbers = Vec::new();
            for some in reads.chunks(64) {
                let commands: Vec<Vec<&str>> = some.iter().map(|read| read.split(' ').collect()).collect();
                let mut replies = redis.ask_all(BUCKET.id(), &commands).await.into_iter();
                for read in some {
                    let mut number = number_in(&replies.next());
                    while number.is_none() {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                        number = number_in(&ask(&mut redis, read).await);
                    }
                    numbers.extend(number);
                }
            }
            numbers
        };
        let numbers = world.run_task(0, READ_MS, read_all)?.unwrap_or_default();
        require(!numbers.is_empty(), "serving", || "the items cannot be read".to_owned())?;
        world.journal.count("checked items", numbers.len() as u64);
        for ((read, (least, most)), number) in bounds.into_iter().zip(numbers) {
            let rule = if number < least { "no_lost_write" } else { "no_resurrection" };
            require((least..=most).contains(&number), rule, || {
                format!("{read} is {number}, not {least} to {most}")
            })?;
        }
        let stale = &self.0.lock().stale_reads;
        require(stale.is_empty(), "no_lost_write", || {
            format!("clients have missed their own writes: {stale:?}")
        })
    }
}

async fn ask(redis: &mut Redis, command: &str) -> Reply {
    redis.ask_any(BUCKET.id(), &command.split(' ').collect::<Vec<_>>()).await
}

/// Nil counts as 0. `None` for an error.
fn number_in(reply: &Reply) -> Option<i64> {
    reply.as_ref()?.as_ref().ok()?.first().map_or(Some(0), |word| word.parse().ok())
}
