//! The latency of a strong database whose nodes lie in different zones. It counts the round trips and syncs of a request.

use std::net::SocketAddr;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::client::Client;
use crate::figures::{Figures, Spread};
use crate::measure::join;
use crate::nodes;
use crate::setup::Size;
use crate::system::Server;
use crate::template::Template;

const CLIENTS: u32 = 20;
/// A client pauses for a random time up to this before each request. Otherwise all clients would fall into step with the commits.
const PAUSE_MAX: Duration = Duration::from_millis(30);

/// What a client does and times as a whole.
struct Request {
    name: &'static str,
    /// The client waits for the replies to each of these pipelines before it sends the next.
    pipelines: &'static [&'static str],
    /// How often each pipeline contains its commands.
    repeats: usize,
}

const fn request(name: &'static str, pipelines: &'static [&'static str]) -> Request {
    Request { name, pipelines, repeats: 1 }
}

const REQUESTS: &[Request] = &[
    request("SET", &["SET k:{key} 1"]),
    request("GET", &["GET k:{key}"]),
    request("a script that reads", &["EVAL \"return redis.call('GET', KEYS[1])\" 1 k:{key}"]),
    request("an empty pop", &["RPOP empty"]),
    request("SCAN", &["SCAN 0"]),
    request("PUBLISH", &["PUBLISH news 1"]),
    Request {
        name: "a pipeline of five transactions",
        pipelines: &["MULTI; INCR n:{key}; EXPIRE n:{key} 600; EXEC"],
        repeats: 5,
    },
    Request {
        name: "a pipeline of 20 with PUBLISH",
        pipelines: &["SET k:{key} 1; GET k:{key}; HSET h:{key} a 1; EXPIRE h:{key} 600; PUBLISH news 1"],
        repeats: 4,
    },
    request("WATCH, GET, MULTI", &["WATCH k:{key}", "GET k:{key}", "MULTI; SET k:{key} 2; EXEC"]),
];

/// The tags `{a}` and `{b}` are in different shards.
const SPANNING: &[Request] = &[
    request("MSET within a shard", &["MSET {a}k:{key} 1 {a}l:{key} 1"]),
    request("MSET across shards", &["MSET {a}k:{key} 1 {b}l:{key} 1"]),
    request("MGET within a shard", &["MGET {a}k:{key} {a}l:{key}"]),
    request("MGET across shards", &["MGET {a}k:{key} {b}l:{key}"]),
    request(
        "a list and a set within a shard",
        &["MULTI; LPUSH {a}q:{key} {value}; SADD {a}s:{key} {n}; EXEC"],
    ),
    request(
        "a list and a set across shards",
        &["MULTI; LPUSH {a}q:{key} {value}; SADD {b}s:{key} {n}; EXEC"],
    ),
];

/// Each figure is the mean over the nodes, because a client does not know which of them leads its shards.
pub(crate) fn spanning(server: &mut Server, size: Size) -> Result<Figures> {
    let mut figures = Figures::default();
    for request in SPANNING {
        let medians = server.nodes.iter().map(|node| median_ms(request, node.redis, size.time));
        let sum = medians.sum::<Result<f64>>().context(request.name)?;
        figures.add(format!("{}: p50, ms", request.name), sum / server.nodes.len() as f64);
    }
    Ok(figures)
}

pub(crate) fn latencies(server: &mut Server, size: Size) -> Result<Figures> {
    let leader = server.endpoint.first()?;
    let mut addresses = server.nodes.iter().map(|node| node.redis);
    let follower = addresses.find(|address| *address != leader).context("the cluster has no follower")?;
    let mut figures = Figures::default();
    for request in REQUESTS {
        for (role, address) in [("leader", leader), ("follower", follower)] {
            let step = format!("{}, {role}", request.name);
            let median = median_ms(request, address, size.time).with_context(|| step.clone())?;
            ensure!(nodes::leader(&server.nodes)?.redis == leader, "{step}: the lead has moved");
            figures.add(format!("{step}: p50, ms"), median);
        }
    }
    Ok(figures)
}

fn median_ms(request: &Request, address: SocketAddr, time: Duration) -> Result<f64> {
    let end = Instant::now() + time;
    let latencies = scope(|scope| {
        let clients = (0..CLIENTS).map(|key| scope.spawn(move || repeat_until(end, request, address, key)));
        Vec::from_iter(clients).into_iter().map(join).collect::<Result<Vec<_>>>()
    })?;
    Ok(Spread::of(latencies.concat()).context("the load was too short; use more --seconds")?.median)
}

/// Returns the latencies in milliseconds. Each client has a key of its own, so no transaction is aborted.
fn repeat_until(end: Instant, request: &Request, address: SocketAddr, key: u32) -> Result<Vec<f64>> {
    let pipelines = Vec::from_iter(request.pipelines.iter().map(|line| Template::pipeline(line, CLIENTS)));
    let mut client = Client::connect_to(address)?;
    let mut latencies = Vec::new();
    while Instant::now() < end {
        sleep(PAUSE_MAX.mul_f64(fastrand::f64()));
        let began = Instant::now();
        for commands in &pipelines {
            client.run_for(commands, std::iter::repeat_n(key, request.repeats))?;
        }
        latencies.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(latencies)
}
