//! The share of reads that a full cache or strong bucket answers, beside Redis or Valkey with `allkeys-lru` and the same number of keys.
//!
//! Redis notes the last use of a key in whole seconds. So both servers get the load at a rate at which keys stay for many
//! seconds. The figures do not depend on the speed of the machine.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;

use crate::client::{Client, add};
use crate::figures::Figures;
use crate::setup::{Setup, Size, Storage};
use crate::system::{Peer, Server};

/// The cache holds about 12,000 values of this size.
const VALUE_BYTES: usize = 1_000;
/// The keys that are never read. They fill the caches first.
const UNREAD_KEYS: u64 = 30_000;
const BATCH: usize = 100;
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// The choice of keys. A client writes each key that it misses.
#[derive(Clone, Copy)]
pub(crate) enum Pattern {
    /// Each fifth request is for a new key, and the others for any of the newest keys.
    Window,
    /// The same, with ages by Zipf's law.
    Latest,
    /// Keys by Zipf's law with this exponent.
    Zipf(f64),
}

impl Pattern {
    /// The key of each request for a cache of so many keys, and whether it is a new one.
    fn requests(self, resident: u64) -> impl Iterator<Item = (u64, bool)> {
        let exponent = if let Self::Zipf(exponent) = self { exponent } else { 0.99 };
        let mut sum = 0.0;
        let weigh = |rank: u64| {
            sum += (rank as f64).powf(-exponent);
            sum
        };
        let (sums, mut rng) = ((1..=10 * resident).map(weigh).collect::<Vec<_>>(), Rng::with_seed(1));
        (0_u64..).map(move |number| {
            let (newest, drawn) = (10 * resident + number / 5, rng.f64() * sum);
            let rank = sums.partition_point(|upto| *upto < drawn) as u64;
            match self {
                Self::Zipf(_) => (rank, false),
                _ if number % 5 == 0 => (newest, true),
                Self::Window => (newest - rng.u64(..resident), false),
                Self::Latest => (newest - rank, false),
            }
        })
    }
}

/// The first half of the load does not count. The peer runs at the same time, because its size follows that of Slipring's bucket.
pub(crate) fn measure(server: &Server, peer: Peer, pattern: Pattern, size: Size) -> Result<Figures> {
    let redis = peer.install()?.start(Setup::new(Storage::Memory, 1))?;
    let mut ours = server.endpoint.client()?;
    let mut theirs = redis.endpoint.client()?;
    let batches = size.time.div_duration_f64(BATCH_INTERVAL).ceil() as usize;
    let unread: Vec<_> = (0..UNREAD_KEYS).map(|number| (u64::from(u32::MAX) - number, true)).collect();
    unread.chunks(BATCH).try_for_each(|batch| fetch(&mut ours, batch).map(drop))?;
    let resident = keys_in(&mut ours)?;
    ensure!(resident < UNREAD_KEYS, "Slipring has evicted no key");
    let first = unread.get(..resident as usize).unwrap_or_default();
    first.chunks(BATCH).try_for_each(|batch| fetch(&mut theirs, batch).map(drop))?;
    theirs.ask(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])?;
    let requests: Vec<_> = pattern.requests(resident).take(batches * BATCH).collect();
    let (mut hits, mut reads, mut next) = ([0; 2], 0, Instant::now());
    for (number, batch) in (0..).zip(requests.chunks(BATCH)) {
        // The tables and buffers of Redis count for its limit, and they change.
        if number % 50 == 0 {
            limit_keys(&mut theirs, resident)?;
        }
        let found = [fetch(&mut ours, batch)?, fetch(&mut theirs, batch)?];
        if number >= batches / 2 {
            hits.iter_mut().zip(found).for_each(|(hits, found)| *hits += found);
            reads += batch.iter().filter(|(_, is_new)| !is_new).count();
        }
        next += BATCH_INTERVAL;
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    let [our_rate, their_rate] = hits.map(|hits| 100.0 * hits as f64 / reads as f64);
    let mut figures = Figures::default();
    figures.add("hits, %", our_rate);
    figures.add(format!("hits of {peer:?}, %"), their_rate);
    figures.add("keys", keys_in(&mut ours)? as f64);
    figures.add(format!("keys in {peer:?}"), keys_in(&mut theirs)? as f64);
    Ok(figures)
}

/// Sets the memory limit of Redis to that which so many keys take.
fn limit_keys(redis: &mut Client, keys: u64) -> Result<()> {
    let info = redis.text(&["INFO", "memory"])?;
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    let limit =
        field("maxmemory:").filter(|limit| *limit > 0).or(field("used_memory:")).context("no used_memory")?;
    let limit = limit + keys * VALUE_BYTES as u64 - keys_in(redis)? * VALUE_BYTES as u64;
    redis.ask(&["CONFIG", "SET", "maxmemory", &limit.to_string()]).map(drop)
}

fn keys_in(client: &mut Client) -> Result<u64> {
    Ok(client.text(&["DBSIZE"])?.parse()?)
}

/// Writes the new keys, reads the others, and writes those that are missing. Returns the number of hits.
fn fetch(client: &mut Client, keys: &[(u64, bool)]) -> Result<usize> {
    let (value, name) = ("v".repeat(VALUE_BYTES), |key: &u64| format!("key:{key:012}"));
    let (mut first, mut second, mut hits, mut misses) = (Vec::new(), Vec::new(), 0, 0);
    for (key, is_new) in keys {
        match is_new {
            true => add(&mut first, &["SET", &name(key), &value]),
            false => add(&mut first, &["GET", &name(key)]),
        }
    }
    client.send(&first)?;
    for (key, is_new) in keys {
        if client.reply()? {
            hits += usize::from(!is_new);
        } else {
            misses += 1;
            add(&mut second, &["SET", &name(key), &value]);
        }
    }
    client.send(&second)?;
    (0..misses).try_for_each(|_| client.reply().map(drop))?;
    Ok(hits)
}
