//! The share of reads that a full cache answers, beside Redis with `allkeys-lru` and the same number of keys.
//!
//! Redis notes the last use of a key in whole seconds. So both servers get the load at a rate at which keys stay for many
//! seconds. The figures do not depend on the speed of the machine.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use fastrand::Rng;

use crate::client::{Client, add};
use crate::document::Section;
use crate::nodes;
use crate::peer::{Peer, Redis, Setup};
use crate::processes::Processes;

const SECTION: Section = Section {
    document: "docs/reference/benchmarks.md",
    begin: "<!-- written by cargo xtask bench-cache --write -->\n",
};
/// The memory of Slipring's cache, for about 12,000 keys.
const CACHE_BYTES: usize = 16_000_000;
const VALUE_BYTES: usize = 1_000;
/// The keys that are never read. They fill the caches first.
const UNREAD_KEYS: u64 = 30_000;
/// The requests of a load. The first half does not count.
const REQUESTS: u64 = 400_000;
const BATCH: u64 = 100;
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
const LOADS: [Load; 4] = [Load::Window, Load::Latest, Load::Zipf(0.99), Load::Zipf(0.7)];

/// The options of `cargo xtask bench-cache`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Measure this binary, and build none.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Replace the table in docs/reference/benchmarks.md.
    #[arg(long)]
    write: bool,
}

/// The choice of keys. A client writes each key that it misses.
#[derive(Clone, Copy)]
enum Load {
    /// Each fifth request is for a new key, and the others for any of the newest keys.
    Window,
    /// The same, with ages by Zipf's law.
    Latest,
    /// Keys by Zipf's law with this exponent.
    Zipf(f64),
}

impl Load {
    fn name(self) -> String {
        match self {
            Self::Window => "recent keys: any of the newest, as many as the cache holds".to_owned(),
            Self::Latest => "recent keys: ages by Zipf's law, exponent 0.99".to_owned(),
            Self::Zipf(exponent) => format!("Zipf's law, exponent {exponent}"),
        }
    }

    /// The key of each request for a cache of so many keys, and whether it is a new one.
    fn requests(self, resident: u64) -> impl Iterator<Item = (u64, bool)> {
        let exponent = if let Self::Zipf(exponent) = self { exponent } else { 0.99 };
        let mut sum = 0.0;
        let weigh = |rank: u64| {
            sum += (rank as f64).powf(-exponent);
            sum
        };
        let (sums, mut rng) = ((1..=10 * resident).map(weigh).collect::<Vec<_>>(), Rng::with_seed(1));
        (0..REQUESTS).map(move |number| {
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

/// Measures all loads at the same time, and prints a table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let binary = crate::binary::binary(options.binary.as_ref())?;
    let mut redis = Redis::new(Setup::Memory);
    let version = redis.install()?;
    let rows = std::thread::scope(|scope| {
        let (binary, redis) = (&binary, &redis);
        let all = LOADS.map(|load| scope.spawn(move || measure(binary, redis, load)));
        all.into_iter().map(|one| one.join().expect("it does not panic")).collect::<Result<String>>()
    })?;
    let table = format!(
        "| load | Slipring, % | Redis {version}, % | keys in Slipring | keys in Redis |\n|---|--:|--:|--:|--:|\n{rows}"
    );
    print!("{table}");
    if options.write { SECTION.write(&table) } else { Ok(()) }
}

/// The row of one load.
fn measure(binary: &str, redis: &Redis, load: Load) -> Result<String> {
    let (folder, mut processes) = (tempfile::tempdir()?, Processes::default());
    let mut ours = start_slipring(binary, folder.path(), &mut processes)?;
    let mut theirs = Client::open(&redis.start(folder.path(), &mut processes)?)?;
    let unread: Vec<_> = (0..UNREAD_KEYS).map(|number| (u64::from(u32::MAX) - number, true)).collect();
    unread.chunks(BATCH as usize).try_for_each(|batch| fetch(&mut ours, batch).map(drop))?;
    let resident = keys_in(&mut ours)?;
    let first = unread.get(..resident as usize).context("the cache of Slipring is not full")?;
    first.chunks(BATCH as usize).try_for_each(|batch| fetch(&mut theirs, batch).map(drop))?;
    theirs.ask(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])?;
    let requests: Vec<_> = load.requests(resident).collect();
    let (mut hits, mut reads, mut next) = ([0; 2], 0, Instant::now());
    for (number, batch) in (0..).zip(requests.chunks(BATCH as usize)) {
        // The tables and buffers of Redis count for its limit, and they change.
        if number % 50 == 0 {
            limit_keys(&mut theirs, resident)?;
        }
        let found = [fetch(&mut ours, batch)?, fetch(&mut theirs, batch)?];
        if number >= REQUESTS / BATCH / 2 {
            hits.iter_mut().zip(found).for_each(|(hits, found)| *hits += found);
            reads += batch.iter().filter(|(_, is_new)| !is_new).count();
        }
        next += BATCH_INTERVAL;
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    let [our_rate, their_rate] = hits.map(|hits| 100.0 * hits as f64 / reads as f64);
    let (our_keys, their_keys) = (keys_in(&mut ours)?, keys_in(&mut theirs)?);
    Ok(format!("| {} | {our_rate:.1} | {their_rate:.1} | {our_keys} | {their_keys} |\n", load.name()))
}

fn start_slipring(binary: &str, folder: &Path, processes: &mut Processes) -> Result<Client> {
    let node = nodes::start(&[binary.to_owned()], folder, 1, None, processes)?;
    let (address, limit) = (format!("http://{}", node.http), format!("max_bytes={CACHE_BYTES}"));
    let create =
        ["bucket", "create", "bench", "--json", "--preset", "cache", "--set", &limit, "--node", &address];
    let bucket: serde_json::Value = serde_json::from_str(&xtask::shell::output(binary, &create)?)?;
    let mut client = Client::connect(node.redis_port)?;
    client.ask(&["SELECT", &bucket.get("number").context("a bucket has a number")?.to_string()])?;
    Ok(client)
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
