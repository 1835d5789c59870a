//! Redis clients of a sloppy bucket. Each phase has new keys, so that the last write of every outage decides some final value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

use fastrand::Rng;
use futures::future::BoxFuture;
use slipring_model::BucketPolicy;
use slipring_model::bucket::{Durability, QuorumMode, ReplicaCount};
use slipring_node::Builder;
use slipring_oracle::bounds::{Event, Intent, Item, check_by_clock};

use crate::collections::console::{Console, Exchange, Log};
use crate::guest::{Guest, GuestClient};
use crate::violation::Violation;

/// The largest difference between two clocks.
pub(super) const SKEW_MS: u64 = 20;
const KEYS_PER_PHASE: u8 = 12;
/// Each phase also has some hashes with one field. Unlike a string, a hash would win over a concurrent deletion.
const HASHES_PER_PHASE: u8 = 4;
const HASH_PREFIX: &str = "hash-";
const FIELD: &str = "field";
const PURGE_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Clients {
    replicas: u8,
    phase: AtomicU8,
    log: Log,
    /// Each running client has a clone, which also goes if its host dies.
    running: Arc<()>,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Self {
        let replicas = match seed % 8 {
            6 => 2,
            7 => 1,
            _ => 3,
        };
        Self { replicas, phase: AtomicU8::new(1), log: Log::default(), running: Arc::default() }
    }

    pub(super) fn next_phase(&self) {
        self.phase.fetch_add(1, Relaxed);
    }

    pub(super) fn are_idle(&self) -> bool {
        Arc::strong_count(&self.running) == 1
    }

    /// Checks that no `SET` or deletion of a period has failed. Returns the number of those that are acknowledged.
    pub(super) fn check_available(&self, period_ms: Range<u64>) -> Result<u64, Violation> {
        let log = self.log.lock();
        let needs_no_replica = |sent: &Exchange| sent.word(0) == "SET" || is_deletion(sent);
        let writes =
            || log.iter().filter(|sent| needs_no_replica(sent) && period_ms.contains(&sent.asked_ms));
        match writes().find(|write| matches!(write.answer, Some((_, Err(_))))) {
            Some(write) => Err(Violation::new("serving", write.to_string())),
            None => Ok(writes().filter(|write| write.done().is_some()).count() as u64),
        }
    }

    async fn step(&self, console: &mut Console, rng: &mut Rng) {
        let phase = self.phase.load(Relaxed);
        let number = rng.u8(..KEYS_PER_PHASE);
        let key = &format!("{phase}-{number}");
        let next = &format!("{phase}-{}", rng.u8(..KEYS_PER_PHASE));
        let old = &format!("{}-{number}", phase - 1);
        let value = &console.fresh();
        let second = &format!("{value}+");
        let third = &format!("{value}++");
        let hash = &format!("{HASH_PREFIX}{phase}-{}", number % HASHES_PER_PHASE);
        let old_hash = &format!("{HASH_PREFIX}{}-{}", phase - 1, number % HASHES_PER_PHASE);
        let commands: Vec<Vec<&str>> = match rng.u8(..14) {
            0..4 => vec![vec!["SET", key, value], vec!["SET", next, second]],
            4 => vec![vec!["DEL", key]],
            5 => vec![vec!["GET", key]],
            // The port would run this many commands on one key as a transaction, if all replicas were up.
            6 => vec![
                vec!["SET", key, value],
                vec!["SET", key, second],
                vec!["DEL", key],
                vec!["SET", key, third],
            ],
            7 => vec![vec!["HSET", hash, FIELD, value]],
            8 if !self.is_deleted(old_hash) => vec![vec!["UNLINK", old_hash]],
            9 if number < HASHES_PER_PHASE => vec![vec!["HSET", hash, FIELD, value], vec!["DEL", hash]],
            // A second deletion would renew the tombstone, and hide that it was purged too early.
            _ if number.is_multiple_of(2) && !self.is_deleted(old) => vec![vec!["DEL", old]],
            _ if number == 1 => vec![vec!["SET", old, value]],
            _ => vec![vec!["GET", old]],
        };
        console.ask_all(&commands).await;
    }

    fn is_deleted(&self, key: &str) -> bool {
        let log = self.log.lock();
        let last =
            log.iter().rfind(|sent| sent.word(1) == key && sent.word(0) != "GET" && sent.done().is_some());
        last.is_none_or(is_deletion)
    }
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        builder.purge_interval(PURGE_INTERVAL)
    }

    fn policy(&self) -> BucketPolicy {
        BucketPolicy::durable()
            .with_quorum_mode(QuorumMode::Sloppy)
            .with_durability(Durability::Fsync)
            .with_replicas(ReplicaCount::Fixed(self.replicas))
    }

    fn work(self: Arc<Self>, mut guest: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _running = Arc::clone(&self.running);
            let mut console = Console::new(&guest, &self.log, false);
            while guest.workload.is_open() {
                self.step(&mut console, &mut guest.rng).await;
                tokio::time::sleep(Duration::from_millis(guest.rng.u64(1..200))).await;
            }
        })
    }

    /// The clients end with the workload.
    fn close(&self) {}

    fn finish(self: Arc<Self>, guest: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let keys: BTreeSet<String> = self.log.lock().iter().map(|sent| sent.word(1).to_owned()).collect();
            let reads: Vec<Vec<&str>> = keys.iter().map(|key| read_of(key)).collect();
            let replies = Console::new(&guest, &self.log, true).ask_all(&reads).await;
            replies.iter().flatten().count() == reads.len()
        })
    }

    fn requests(&self) -> usize {
        self.log.lock().len()
    }

    fn check(&self) -> Result<(), Violation> {
        let log = self.log.lock();
        log.iter().try_for_each(Exchange::check_error)?;
        let mut keys: BTreeMap<&str, Vec<&Exchange>> = BTreeMap::new();
        for sent in log.iter().filter(|sent| !sent.is_rejected()) {
            keys.entry(sent.word(1)).or_default().push(sent);
        }
        for (key, commands) in keys {
            let events: Vec<Event> = commands.iter().copied().map(event_of).collect();
            check_by_clock(&events, SKEW_MS).map_err(|problem| {
                let commands: String = commands.iter().map(|sent| format!("\n  {sent}")).collect();
                Violation::new("oracle", format!("in {key}, {problem}{commands}"))
            })?;
        }
        Ok(())
    }
}

fn is_deletion(sent: &Exchange) -> bool {
    matches!(sent.word(0), "DEL" | "UNLINK")
}

fn read_of(key: &str) -> Vec<&str> {
    if key.starts_with(HASH_PREFIX) { vec!["HGET", key, FIELD] } else { vec!["GET", key] }
}

fn event_of(sent: &Exchange) -> Event {
    let item = |value: &str| Item { member: String::new(), value: value.to_owned() };
    let intent = match sent.word(0) {
        "SET" => Intent::Overwrite(item(sent.word(2))),
        "HSET" => Intent::Overwrite(item(sent.word(3))),
        _ if is_deletion(sent) => Intent::Delete(BTreeSet::new()),
        _ => Intent::Read,
    };
    let read = sent.done().filter(|_| intent == Intent::Read);
    Event {
        intent,
        region: (!sent.is_last).then_some(0),
        asked_ms: sent.asked_ms,
        acked_ms: sent.done().map(|(at_ms, _)| at_ms),
        saw: read.map(|(_, reply)| reply.iter().map(|value| item(value)).collect()),
    }
}
