//! The commands of the client. It works on many keys, so that a host that was away has missed writes to several of them.

use fastrand::Rng;

use super::check::{Outcome, outcome, parts};
use super::model::TTL_UNIT_SECONDS;
use crate::collections::console::Exchange;
use crate::journal::EPOCH_MS;

/// The keys that are in use at the same time.
const KEYS: usize = 24;
const PIPELINE_MAX: usize = 6;
/// A key is replaced after this many commands with an unknown outcome, because each one multiplies its possible states.
const UNKNOWN_MAX: usize = 3;
/// On average, a key is replaced after this many commands.
const COMMANDS_PER_KEY: u32 = 50;
/// On average, one turn in this many clears the bucket.
const TURNS_PER_FLUSH: u32 = 300;

// In these commands, `$k` is the key, `$j` another key, `$m` a member, `$n` a number, and `$t` a text. `$long` is a TTL that outlasts
// the run, and `$soon` a time within the next second.
const ON_ANY_KEY: &[&str] = &[
    "SET $k $n",
    "SET $k $n",
    "SETEX $k $long $n",
    "SET $k $n PXAT $soon",
    "MSET $k $n $j $n",
    "DEL $k",
    "DEL $k",
    "UNLINK $k",
    "EXPIRE $k $long",
    "PEXPIREAT $k $soon",
    "PERSIST $k",
    "TTL $k",
    "EXISTS $k",
    "TYPE $k",
];
const ON_COUNTERS: &[&str] = &["INCRBY $k $n", "INCRBY $k $n", "DECR $k", "SET $k $n", "GET $k", "GET $k"];
const ON_STRINGS: &[&str] = &[
    "SET $k $t",
    "SET $k $n KEEPTTL",
    "SETNX $k $n",
    "GETSET $k $n",
    "GETDEL $k",
    "APPEND $k $t",
    "INCRBY $k $n",
    "GET $k",
    "GET $k",
];
const ON_HASHES: &[&str] =
    &["HSET $k $m $n", "HINCRBY $k $m $n", "HINCRBY $k $m $n", "HDEL $k $m", "HGET $k $m", "HGETALL $k"];
const ON_SETS: &[&str] = &["SADD $k $m", "SADD $k $m", "SREM $k $m", "SCARD $k", "SMEMBERS $k"];
const ON_SORTED_SETS: &[&str] = &[
    "ZADD $k $n $m",
    "ZINCRBY $k $n $m",
    "ZINCRBY $k $n $m",
    "ZREM $k $m",
    "ZPOPMIN $k",
    "ZSCORE $k $m",
    "ZRANGE $k 0 -1 WITHSCORES",
];
const FAMILIES: [&[&str]; 6] = [ON_COUNTERS, ON_COUNTERS, ON_STRINGS, ON_HASHES, ON_SETS, ON_SORTED_SETS];
/// These show the whole state of a key of any type.
const LAST_READS: [&str; 6] =
    ["TYPE $k", "TTL $k", "GET $k", "HGETALL $k", "SMEMBERS $k", "ZRANGE $k 0 -1 WITHSCORES"];

/// A key that is in use.
struct Key {
    name: String,
    /// The commands that it usually gets.
    family: &'static [&'static str],
    unknown: usize,
}

pub(super) struct Script {
    rng: Rng,
    has_short_ttls: bool,
    keys: Vec<Key>,
    /// The number of keys that were ever used.
    used: usize,
    /// The number of commands whose outcomes it has counted.
    counted: usize,
}

impl Script {
    pub(super) fn new(seed: u64, has_short_ttls: bool) -> Self {
        Self { rng: Rng::with_seed(seed), has_short_ttls, keys: Vec::new(), used: 0, counted: 0 }
    }

    /// One command, or those of a pipeline. `log` has all earlier commands.
    pub(super) fn next_commands(&mut self, now_ms: u64, log: &[Exchange]) -> Vec<String> {
        self.replace_keys(log);
        if self.rng.u32(..TURNS_PER_FLUSH) == 0 {
            return vec!["FLUSHDB".to_owned()];
        }
        let count = if self.rng.bool() { 1 } else { self.rng.usize(2..=PIPELINE_MAX) };
        let mut commands = Vec::new();
        let mut key = self.rng.usize(..KEYS);
        while commands.len() < count {
            commands.extend(self.command(key, now_ms));
            if self.rng.u8(..3) > 0 {
                key = self.rng.usize(..KEYS);
            }
        }
        commands
    }

    /// Reads of every key that was ever used.
    pub(super) fn last_reads(&self) -> Vec<String> {
        (0..self.used).flat_map(|key| LAST_READS.map(|read| read.replace("$k", &name(key)))).collect()
    }

    fn replace_keys(&mut self, log: &[Exchange]) {
        for exchange in log.iter().skip(self.counted) {
            for key in &mut self.keys {
                if !parts(exchange, &key.name).is_empty() && outcome(exchange) == Outcome::Unknown {
                    key.unknown += 1;
                }
            }
            if self.rng.u32(..COMMANDS_PER_KEY) == 0 {
                self.keys.retain(|key| key.name != exchange.word(1));
            }
        }
        self.counted = log.len();
        self.keys.retain(|key| key.unknown < UNKNOWN_MAX);
        while self.keys.len() < KEYS {
            let family = self.rng.choice(FAMILIES).expect("there are families");
            self.keys.push(Key { name: name(self.used), family, unknown: 0 });
            self.used += 1;
        }
    }

    /// Returns `None` if it has drawn a command that this run must not send.
    fn command(&mut self, index: usize, now_ms: u64) -> Option<String> {
        let rng = &mut self.rng;
        let key = self.keys.get(index)?;
        let other = self.keys.get((index + 1) % KEYS)?;
        let family = match rng.u8(..20) {
            0..6 => ON_ANY_KEY,
            6 => rng.choice(FAMILIES)?,
            _ => key.family,
        };
        let pattern =
            rng.choice(family).filter(|pattern| self.has_short_ttls || !pattern.contains("$soon"))?;
        let fill = |word: &str| match word {
            "$k" => key.name.clone(),
            "$j" => other.name.clone(),
            "$m" => rng.char('a'..='c').to_string(),
            "$n" => rng.u32(1..1_000).to_string(),
            "$t" => format!("t{}", rng.u32(..1_000)),
            "$long" => (rng.u64(1..10) * TTL_UNIT_SECONDS).to_string(),
            "$soon" => (EPOCH_MS + now_ms + rng.u64(100..1_000)).to_string(),
            _ => word.to_owned(),
        };
        Some(Vec::from_iter(pattern.split(' ').map(fill)).join(" "))
    }
}

fn name(number: usize) -> String {
    format!("key-{number}")
}
