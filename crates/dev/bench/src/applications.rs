//! Applications against redis-server: messages to subscribers, rate limits, and a cache with little memory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result};

use crate::client::{Client, add};
use crate::comparison::{Comparison, Round};
use crate::peer::{Server, Setup};
use crate::sample::Sample;
use crate::scale::Scale;

/// The commands that a client sends at once.
const BATCH: usize = 16;
/// The clients that work at the same time.
const CLIENTS: usize = 8;
const LIMITED_KEYS: usize = 10_000;
/// The keys that the clients of a cache read. About a fifth of them fit.
const CACHED_KEYS: usize = 1_000_000;
/// The exponent of Zipf's law: the key of rank `n` is read `n^-0.99` times as often as the first one.
const SKEW: f64 = 0.99;

/// Requests of each load for each second of the other loads.
const REQUESTS_PER_SECOND: f64 = 400_000.0;

/// Messages and rate limits, and a cache. Both use pipelines.
pub(crate) fn compare(scale: &Scale) -> [Comparison; 2] {
    // So each client does the same number of whole batches.
    let requests = (scale.time.as_secs_f64() * REQUESTS_PER_SECOND) as usize;
    let requests = requests.next_multiple_of(CLIENTS * BATCH);
    let subscribers = [10, 100];
    let mut loads: Vec<String> = subscribers.map(|count| format!("PUBLISH to {count} subscribers")).to_vec();
    loads.push("INCR and EXPIRE, or CL.THROTTLE".to_owned());
    let applications = Comparison {
        name: "applications",
        title: "Applications, one process in memory, pipelines of 16",
        loads,
        peers: scale.with_redis(Setup::Memory),
        rounds: scale.rounds,
        work: Box::new(move |server| {
            let published = subscribers.iter().map(|count| publish(server, *count, requests / count));
            let samples = published.chain([limit(server, requests)]).collect::<Result<_>>()?;
            Ok(Round { samples, figures: Vec::new() })
        }),
    };
    let cache = Comparison {
        name: "cache",
        title: "A cache of 32 MiB, one process, pipelines of 16. Redis evicts by `allkeys-lfu`",
        loads: vec!["GET, and SET after a miss".to_owned()],
        peers: scale.with_redis(Setup::SmallCache),
        rounds: scale.rounds,
        work: Box::new(move |server| read_through(server, requests)),
    };
    [applications, cache]
}

/// Runs `work` and measures the time of the server. `work` does `count` operations.
fn timed(server: &Server<'_>, count: usize, work: impl FnOnce() -> Result<()>) -> Result<Sample> {
    let (before, began) = (server.processes.times()?, Instant::now());
    work()?;
    let took = began.elapsed().as_secs_f64();
    let cpu = server.processes.times()?.since(&before);
    Ok(Sample { per_second: count as f64 / took, cpu_us: cpu * 1e6 / count as f64, latencies_us: None })
}

/// Sends messages until every subscriber has all of them.
fn publish(server: &Server<'_>, subscribers: usize, messages: usize) -> Result<Sample> {
    let mut listening = (0..subscribers).map(|_| {
        let mut client = Client::open(&server.endpoint)?;
        client.ask(&["SUBSCRIBE", "bench"])?;
        Ok(client)
    });
    let listening = listening.by_ref().collect::<Result<Vec<_>>>()?;
    let mut publisher = Client::open(&server.endpoint)?;
    let mut batch = Vec::new();
    (0..BATCH).for_each(|_| add(&mut batch, &["PUBLISH", "bench", &"m".repeat(100)]));
    let batches = messages.div_ceil(BATCH);
    timed(server, batches * BATCH, || {
        std::thread::scope(|scope| {
            let receive =
                |mut client: Client| (0..batches * BATCH).try_for_each(|_| client.reply().map(drop));
            let all: Vec<_> =
                listening.into_iter().map(|client| scope.spawn(move || receive(client))).collect();
            for _ in 0..batches {
                publisher.send(&batch)?;
                (0..BATCH).try_for_each(|_| publisher.reply().map(drop))?;
            }
            all.into_iter().try_for_each(|one| one.join().expect("it does not panic"))
        })
    })
}

/// Counts requests of many clients. Redis needs two commands for each.
fn limit(server: &Server<'_>, requests: usize) -> Result<Sample> {
    let batches = requests / CLIENTS / BATCH;
    let count = |number: u64| {
        let (mut client, mut rng) = (Client::open(&server.endpoint)?, fastrand::Rng::with_seed(number));
        for _ in 0..batches {
            let (mut batch, mut replies) = (Vec::new(), 0);
            for _ in 0..BATCH {
                let key = format!("limit:{}", rng.usize(..LIMITED_KEYS));
                let commands: &[&[&str]] = match server.name() {
                    "Redis" => &[&["INCR", &key], &["EXPIRE", &key, "60"]],
                    _ => &[&["CL.THROTTLE", &key, "99", "100", "60"]],
                };
                commands.iter().for_each(|command| add(&mut batch, command));
                replies += commands.len();
            }
            client.send(&batch)?;
            (0..replies).try_for_each(|_| client.reply().map(drop))?;
        }
        Ok(())
    };
    timed(server, batches * BATCH * CLIENTS, || together(count))
}

/// Runs the same work as several clients at once.
fn together(work: impl Fn(u64) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let work = &work;
        let all: Vec<_> = (0..CLIENTS as u64).map(|number| scope.spawn(move || work(number))).collect();
        all.into_iter().try_for_each(|one| one.join().expect("it does not panic"))
    })
}

/// Reads keys by Zipf's law, and writes each key that is missing. The first half fills the cache.
fn read_through(server: &Server<'_>, requests: usize) -> Result<Round> {
    let mut sum = 0.0;
    let sums: Vec<f64> = (1..=CACHED_KEYS)
        .map(|rank| {
            sum += (rank as f64).powf(-SKEW);
            sum
        })
        .collect();
    let (batches, value, hits) = (requests / CLIENTS / BATCH, "v".repeat(100), AtomicU64::new(0));
    let read = |_| {
        let mut rng = fastrand::Rng::new();
        let mut client = Client::open(&server.endpoint)?;
        for _ in 0..batches {
            let drawn = (0..BATCH).map(|_| rng.f64() * sum);
            let keys: Vec<String> =
                drawn.map(|at| format!("key:{:012}", sums.partition_point(|upto| *upto < at))).collect();
            let (mut gets, mut sets, mut missing) = (Vec::new(), Vec::new(), 0);
            keys.iter().for_each(|key| add(&mut gets, &["GET", key]));
            client.send(&gets)?;
            for key in &keys {
                if !client.reply().context("a read")? {
                    missing += 1;
                    add(&mut sets, &["SET", key, &value]);
                }
            }
            client.send(&sets)?;
            (0..missing).try_for_each(|_| client.reply().map(drop)).context("a write")?;
            hits.fetch_add((BATCH - missing) as u64, Ordering::Relaxed);
        }
        Ok(())
    };
    together(read)?;
    hits.store(0, Ordering::Relaxed);
    let count = batches * BATCH * CLIENTS;
    let sample = timed(server, count, || together(read))?;
    let percent = hits.load(Ordering::Relaxed) as f64 * 100.0 / count as f64;
    Ok(Round {
        samples: vec![sample],
        figures: vec![("percent of the reads that the cache answers".to_owned(), percent)],
    })
}
