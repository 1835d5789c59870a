//! The clients, and the checkers `serving` and `no_lost_write`.
//!
//! Each host has one probe for each bucket, which reads and then writes its own keys in turn. A key has one writer, which counts up
//! and repeats a number until it is acknowledged. So a read must find the last acknowledged number, or the next one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use slipring_kv::{KV, Request, Response};
use slipring_model::{Error, NodeId, Position};
use slipring_node::{CallOptions, Node};
use slipring_ring::{Layout, Replica};
use tokio::time::sleep;

use crate::journal::Journal;
use crate::violation::Violation;
use crate::world::World;

pub(super) const QUORUM: &str = "default";
pub(super) const STRONG: &str = "strong";
/// This bucket changes between the two kinds.
pub(super) const CONVERTED: &str = "converted";

/// A connection to a dead machine ends after two seconds. An election and a request that times out may follow.
pub(super) const SERVING: Bound = Bound { checker: "serving", pause_ms: 5_000 };

pub(super) const PROBES_SERVED: &str = "probes served";

const KEYS_PER_PROBE: usize = 8;
/// The rests after a success and after a failure. A probe returns to a key only after all late writes of it have timed out.
const REST: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The time in which a probe must complete a read and a write, and the checker that demands it.
#[derive(Clone, Copy)]
pub(super) struct Bound {
    pub(super) checker: &'static str,
    pub(super) pause_ms: u64,
}

/// The nodes of the connected majority, by their hosts.
pub(super) struct Reachable(pub(super) BTreeMap<usize, Node>);

impl Reachable {
    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.0.values().any(|node| node.id() == id)
    }

    /// The newest layout of these nodes.
    pub(super) fn layout(&self) -> Option<Arc<Layout>> {
        self.0.values().map(Node::layout).max_by_key(|layout| layout.epoch())
    }

    pub(super) fn count(&self, replicas: &[Replica]) -> usize {
        replicas.iter().filter(|replica| self.contains(replica.node)).count()
    }

    pub(super) fn has_majority(&self, replicas: &[Replica]) -> bool {
        self.count(replicas) > replicas.len() / 2
    }

    /// A key that moves needs a quorum of its next replicas too.
    fn has_quorum(&self, layout: &Layout, key: Key) -> bool {
        let Some((bucket, entry)) = layout.bucket_named(key.bucket) else { return false };
        let position = Position::of(&key.name());
        let holders = match entry.policy.shards {
            Some(shards) => layout.shard_holders(bucket, position.shard(shards)),
            None => layout.holders(bucket, position.partition(layout.bits())),
        };
        holders.is_some_and(|holders| {
            self.has_majority(&holders.replicas) && self.has_majority(holders.target())
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    host: usize,
    bucket: &'static str,
    number: usize,
}

impl Key {
    fn name(self) -> Bytes {
        format!("probe-{}-{}", self.host, self.number).into()
    }
}

/// A read and a write that a probe has not completed yet.
struct Round {
    key: Key,
    /// Since when the cluster owes the answers.
    owed_since_ms: u64,
    /// Whether the key has no quorum, so that the probe should try another key.
    is_excused: bool,
    last_error: Option<Error>,
}

#[derive(Default)]
struct State {
    /// The process of each host on which probes were started last.
    lives: BTreeMap<usize, u64>,
    rounds: BTreeMap<(usize, &'static str), Round>,
    acknowledged: BTreeMap<Key, u64>,
    wrong_read: Option<String>,
}

/// All probes of a run.
#[derive(Clone)]
pub(super) struct Probes {
    state: Arc<Mutex<State>>,
    journal: Arc<Journal>,
}

impl Probes {
    pub(super) fn new(journal: Arc<Journal>) -> Self {
        Self { state: Arc::default(), journal }
    }

    /// Gives each new process its probes.
    pub(super) fn start_missing(&self, world: &mut World, reachable: &Reachable) {
        for (host, node) in &reachable.0 {
            let life = world.host(*host).lives();
            let mut state = self.state.lock();
            if state.lives.insert(*host, life) == Some(life) {
                continue;
            }
            for bucket in [QUORUM, STRONG, CONVERTED] {
                state.rounds.remove(&(*host, bucket));
                world.spawn_on(*host, self.clone().probe(node.clone(), *host, bucket));
            }
        }
    }

    pub(super) fn check(&self, reachable: &Reachable, bound: Bound) -> Result<(), Violation> {
        let mut state = self.state.lock();
        if let Some(story) = state.wrong_read.take() {
            return Err(Violation::new("no_lost_write", story));
        }
        let Some(layout) = reachable.layout() else { return Ok(()) };
        let now_ms = self.journal.now_ms();
        for ((host, bucket), round) in &mut state.rounds {
            round.is_excused = !reachable.0.contains_key(host) || !reachable.has_quorum(&layout, round.key);
            if round.is_excused {
                round.owed_since_ms = now_ms;
            } else if now_ms > round.owed_since_ms + bound.pause_ms {
                let story = format!(
                    "host {host} has not served {:?} of the bucket {bucket} from {} to {now_ms}, although its replicas have a \
                     quorum; the last error is {:?}",
                    round.key.name(),
                    round.owed_since_ms,
                    round.last_error
                );
                return Err(Violation::new(bound.checker, story));
            }
        }
        Ok(())
    }

    /// Reads each key with a quorum until it gets an answer. The next check reports a wrong one.
    pub(super) fn read_all(self, node: Node, reachable: &Reachable) -> impl Future<Output = ()> + use<> {
        let layout = node.layout();
        let mut keys: Vec<Key> = self.state.lock().acknowledged.keys().copied().collect();
        keys.retain(|key| reachable.has_quorum(&layout, *key));
        self.journal.count("keys read at the end", keys.len() as u64);
        async move {
            join_all(keys.into_iter().map(|key| self.read_patiently(&node, key))).await;
        }
    }

    async fn read_patiently(&self, node: &Node, key: Key) {
        while self.read(node, key).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    async fn probe(self, node: Node, host: usize, bucket: &'static str) {
        for number in (0..KEYS_PER_PROBE).cycle() {
            let key = Key { host, bucket, number };
            let round =
                Round { key, owed_since_ms: self.journal.now_ms(), is_excused: false, last_error: None };
            self.state.lock().rounds.insert((host, bucket), round);
            while let Err(error) = self.read_and_write(&node, key).await {
                if !self.should_retry(key, error) {
                    break;
                }
                sleep(RETRY_DELAY).await;
            }
            self.state.lock().rounds.remove(&(host, bucket));
            sleep(REST).await;
        }
    }

    fn should_retry(&self, key: Key, error: Error) -> bool {
        let mut state = self.state.lock();
        let Some(round) = state.rounds.get_mut(&(key.host, key.bucket)) else { return false };
        if !round.is_excused && round.last_error.as_ref() != Some(&error) {
            self.journal.note(format_args!("{:?} of the bucket {}: {error}", key.name(), key.bucket));
        }
        round.last_error = Some(error);
        self.journal.count(if round.is_excused { "probes excused" } else { "probes repeated" }, 1);
        !round.is_excused
    }

    async fn read_and_write(&self, node: &Node, key: Key) -> Result<(), Error> {
        self.read(node, key).await?;
        let next = self.acknowledged(key) + 1;
        call(node, key.bucket, key.name(), Request::set(next.to_string().into())).await?;
        self.state.lock().acknowledged.insert(key, next);
        self.journal.count(PROBES_SERVED, 1);
        Ok(())
    }

    async fn read(&self, node: &Node, key: Key) -> Result<(), Error> {
        let least = self.acknowledged(key);
        let response = call(node, key.bucket, key.name(), Request::Get).await?;
        let found = match &response {
            Response::Value(None) => Some(0),
            Response::Value(Some(found)) => String::from_utf8_lossy(&found.value).parse().ok(),
            _ => None,
        };
        // At the end, another host reads the key while its writer goes on.
        let most = self.acknowledged(key) + 1;
        if !found.is_some_and(|found| (least..=most).contains(&found)) {
            let story = format!(
                "{:?} of the bucket {} was acknowledged as {least}, and is {response:?} at {}",
                key.name(),
                key.bucket,
                self.journal.now_ms()
            );
            self.state.lock().wrong_read.get_or_insert(story);
        }
        Ok(())
    }

    fn acknowledged(&self, key: Key) -> u64 {
        self.state.lock().acknowledged.get(&key).copied().unwrap_or(0)
    }
}

/// Sends a request to a bucket by its name, because a conversion changes its id.
pub(super) async fn call(node: &Node, bucket: &str, key: Bytes, request: Request) -> Result<Response, Error> {
    let bucket = node.bucket_named(bucket).ok_or_else(|| Error::unavailable("the bucket is unknown"))?;
    node.call(&KV, bucket, key, request, CallOptions::default()).await
}
