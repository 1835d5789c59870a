//! A Redis client that tells the oracle what each command did and saw.
//!
//! Values are unique, and each increment of a key is another power of two. So every reply names the writes behind it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use parking_lot::Mutex;
use slipring_model::BucketId;
use slipring_oracle::bounds::{Event, Intent, Item};
use tokio::time::sleep;

use crate::collections::console::{Console, Log};
use crate::federation::global::EXPIRING;
use crate::guest::GuestClient;

/// All clients move to new keys this often, because one removal with an unknown outcome excuses many losses.
const PERIOD_MS: u64 = 1_500;
/// A double holds the sum of this many different powers of two exactly.
const INCREMENTS_MAX: usize = 52;
const SHORT_TTL_MS: u64 = 600;
/// Longer than any run, also one in which a host sleeps.
const LONG_TTL_SECONDS: u64 = 100_000_000;
/// Runs a read, and deletes its key.
const TAKE: &str = "local items = redis.call(unpack(ARGV)) redis.call('DEL', KEYS[1]) return items";

/// The commands on each key that may have had an effect, by their index in the log.
pub(super) type Events = BTreeMap<Key, BTreeMap<usize, Event>>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) name: String,
    shape: Shape,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Shape {
    Text,
    Counter,
    Set,
    Hash,
    Counters,
    Scores,
}

impl Key {
    fn read_command(&self) -> String {
        let name = &self.name;
        match self.shape {
            Shape::Text | Shape::Counter => format!("GET {name}"),
            Shape::Set => format!("SMEMBERS {name}"),
            Shape::Hash | Shape::Counters => format!("HGETALL {name}"),
            Shape::Scores => format!("ZRANGE {name} 0 -1 WITHSCORES"),
        }
    }

    /// The writes in a reply that lists the content of the key.
    fn items(&self, reply: &[String]) -> BTreeSet<Item> {
        let pairs = reply.as_chunks().0.iter();
        match self.shape {
            Shape::Text => reply.iter().map(|value| item("", value)).collect(),
            Shape::Counter => reply.iter().flat_map(|sum| increments("", sum)).collect(),
            Shape::Set => reply.iter().map(|member| item(member, "")).collect(),
            Shape::Hash => pairs.map(|[member, value]| item(member, value)).collect(),
            Shape::Counters | Shape::Scores => {
                pairs.flat_map(|[member, sum]| increments(member, sum)).collect()
            }
        }
    }
}

fn item(member: &str, value: &str) -> Item {
    Item { member: member.to_owned(), value: value.to_owned() }
}

/// Splits a sum into powers of two. An impossible sum stays whole, and the oracle rejects it.
fn increments(member: &str, sum: &str) -> Vec<Item> {
    let Ok(bits @ 1..) = sum.parse::<u64>() else { return vec![item(member, sum)] };
    let amounts = (0..u64::BITS).map(|bit| 1_u64 << bit).filter(|amount| bits & amount != 0);
    amounts.map(|amount| item(member, &amount.to_string())).collect()
}

pub(super) struct Client<'c> {
    console: Console,
    events: &'c Mutex<Events>,
    region: Option<u128>,
    /// Whether the cluster has one node, which then holds whatever a read has returned.
    is_alone: bool,
}

impl<'c> Client<'c> {
    pub(super) fn new(
        guest: &GuestClient,
        bucket: BucketId,
        log: &Log,
        events: &'c Mutex<Events>,
        is_last: bool,
    ) -> Self {
        let mut console = Console::new(guest, log, is_last);
        console.bucket = bucket;
        let region = (!is_last).then(|| u128::from_be_bytes(guest.node.cluster().0));
        Self { console, events, region, is_alone: guest.node.layout().nodes().len() == 1 }
    }

    pub(super) async fn step(&mut self, rng: &mut Rng) -> Option<Vec<String>> {
        sleep(Duration::from_millis(rng.u64(1..60))).await;
        let shape = rng.choice([
            Shape::Text,
            Shape::Counter,
            Shape::Set,
            Shape::Hash,
            Shape::Counters,
            Shape::Scores,
        ])?;
        let name = format!("{shape:?}-{}", self.console.now_ms() / PERIOD_MS);
        let key = &Key { name: name.clone(), shape };
        let member = rng.choice(["a", "b", "c"])?;
        match rng.u8(..40) {
            0..18 => self.write(key, member).await,
            18..25 => self.remove(key, rng).await,
            25..28 => {
                self.ask(key, Intent::Remove(None), &format!("EVAL TAKE 1 {name} {}", key.read_command()))
                    .await
            }
            28..30 => self.delete(key).await,
            30..33 if matches!(shape, Shape::Hash | Shape::Counters) => {
                self.ask(key, Intent::Renew, &format!("HEXPIRE {name} {LONG_TTL_SECONDS} FIELDS 1 {member}"))
                    .await
            }
            30..35 => self.renew(key).await,
            35..38 => self.read(key).await,
            _ => self.lease(shape, rng).await,
        }
    }

    /// Raises one member or deletes its key. Among all other commands, these two rarely meet without a removal that hides the result.
    pub(super) async fn count_or_reset(&mut self, rng: &mut Rng) -> Option<Vec<String>> {
        sleep(Duration::from_millis(rng.u64(1..60))).await;
        let shape = rng.choice([Shape::Counters, Shape::Scores])?;
        let key = &Key { name: format!("{shape:?}-{}", self.console.now_ms() / (PERIOD_MS / 2)), shape };
        match rng.u8(..10) {
            0 => self.delete(key).await,
            1..4 => self.read(key).await,
            _ => self.write(key, "a").await,
        }
    }

    pub(super) async fn read_all(&mut self) -> Option<()> {
        let keys: Vec<Key> = self.events.lock().keys().cloned().collect();
        for key in &keys {
            self.read(key).await?;
        }
        Some(())
    }

    async fn read(&mut self, key: &Key) -> Option<Vec<String>> {
        self.ask(key, Intent::Read, &key.read_command()).await
    }

    /// A plain deletion must remove the increments that its replica holds, even if their sum grows elsewhere.
    async fn delete(&mut self, key: &Key) -> Option<Vec<String>> {
        let has_sums = matches!(key.shape, Shape::Counter | Shape::Counters | Shape::Scores);
        let held = if self.is_alone && has_sums { self.read(key).await? } else { Vec::new() };
        self.ask(key, Intent::Delete(key.items(&held)), &format!("DEL {}", key.name)).await
    }

    async fn renew(&mut self, key: &Key) -> Option<Vec<String>> {
        self.ask(key, Intent::Renew, &format!("EXPIRE {} {LONG_TTL_SECONDS}", key.name)).await
    }

    async fn write(&mut self, key: &Key, member: &str) -> Option<Vec<String>> {
        let name = &key.name;
        let value = self.console.fresh();
        let is_increment =
            |words: &[String]| words.contains(name) && words.iter().any(|word| word.contains("INCR"));
        let count = self.console.log.lock().iter().filter(|sent| is_increment(&sent.words)).count();
        let amount = (count < INCREMENTS_MAX).then(|| (1_u64 << count).to_string())?;
        let (intent, command) = match key.shape {
            Shape::Text => (Intent::Overwrite(item("", &value)), format!("GETSET {name} {value}")),
            Shape::Set => (Intent::Overwrite(item(&value, "")), format!("SADD {name} {value}")),
            Shape::Hash => (Intent::Overwrite(item(member, &value)), format!("HSET {name} {member} {value}")),
            Shape::Counter => (Intent::Increment(item("", &amount)), format!("INCRBY {name} {amount}")),
            Shape::Counters => {
                (Intent::Increment(item(member, &amount)), format!("HINCRBY {name} {member} {amount}"))
            }
            Shape::Scores => {
                (Intent::Increment(item(member, &amount)), format!("ZINCRBY {name} {amount} {member}"))
            }
        };
        self.ask(key, intent, &command).await
    }

    /// Removes what any client has written, which often leaves the key empty.
    async fn remove(&mut self, key: &Key, rng: &mut Rng) -> Option<Vec<String>> {
        let name = &key.name;
        let pop = match key.shape {
            Shape::Text | Shape::Counter => format!("GETDEL {name}"),
            Shape::Scores => format!("ZPOPMIN {name} 2"),
            Shape::Set if rng.bool() => format!("SPOP {name} 10"),
            Shape::Set | Shape::Hash | Shape::Counters => {
                let member = self.read(key).await?.into_iter().next()?;
                let command =
                    format!("{} {name} {member}", if key.shape == Shape::Set { "SREM" } else { "HDEL" });
                return self.ask(key, Intent::Remove(Some(member)), &command).await;
            }
        };
        self.ask(key, Intent::Remove(None), &pop).await
    }

    /// Gives a new key a short TTL, and renews it late or too late. The key is private, because another client's write would
    /// rightly remove it wherever it looks expired.
    async fn lease(&mut self, shape: Shape, rng: &mut Rng) -> Option<Vec<String>> {
        let key = &Key { name: format!("{EXPIRING}-{}", self.console.fresh()), shape };
        self.write(key, "a").await?;
        self.ask(key, Intent::Expire, &format!("PEXPIRE {} {SHORT_TTL_MS}", key.name)).await?;
        sleep(Duration::from_millis(rng.u64(SHORT_TTL_MS / 2..SHORT_TTL_MS + 50))).await;
        self.renew(key).await
    }

    async fn ask(&mut self, key: &Key, intent: Intent, command: &str) -> Option<Vec<String>> {
        let words: Vec<&str> =
            command.split(' ').map(|word| if word == "TAKE" { TAKE } else { word }).collect();
        let index = self.console.log.lock().len();
        // The outcome stays unknown if the client dies with its host.
        let event =
            Event { intent, region: self.region, asked_ms: self.console.now_ms(), acked_ms: None, saw: None };
        self.events.lock().entry(key.clone()).or_default().insert(index, event);
        let reply = self.console.ask(&words).await;
        let is_rejected = self.console.log.lock().get(index)?.is_rejected();
        let mut all = self.events.lock();
        let events = all.get_mut(key)?;
        let has_missed = reply.as_ref().is_some_and(|reply| *reply == ["0"]);
        if is_rejected || has_missed && matches!(*words, ["EXPIRE" | "SREM" | "HDEL", ..]) {
            events.remove(&index);
            return None;
        }
        let reply = reply?;
        let event = events.get_mut(&index)?;
        event.acked_ms = Some(self.console.now_ms());
        event.saw = match *words {
            ["SREM", _, member] => Some([item(member, "")].into()),
            ["GETSET" | "GETDEL" | "SPOP" | "ZPOPMIN" | "EVAL", ..] => Some(key.items(&reply)),
            _ => (event.intent == Intent::Read).then(|| key.items(&reply)),
        };
        Some(reply)
    }
}
