//! The cost of TLS with a limited user, and of encrypted data on disk.
//!
//! The generator of the other parts has no TLS, so redis-benchmark sends the load to all systems of this part. Each of its runs
//! opens new connections. So the time of a short run is subtracted, and handshakes and logins do not count.

use std::time::Instant;

use anyhow::{Context, Result};

use crate::comparison::{Comparison, Round};
use crate::load::CONNECTIONS;
use crate::peer::{Redis, RedisWithTls, SealedSlipring, Server, Setup, Slipring, SlipringWithTls, Surface};
use crate::sample::Sample;
use crate::scale::Scale;
use xtask::shell::output;

/// Commands and their pipelines. Writes come last: their work in the background goes on after the answers.
const LOADS: [(&str, usize); 4] = [("GET", 1), ("GET", 16), ("SET", 1), ("SET", 16)];
/// redis-benchmark has no time limit, so it sends this many pipelines for each second of a load.
const PIPELINES_PER_SECOND: f64 = 60_000.0;
/// This many random writes for each key create 99 percent of the keys.
const WRITES_PER_KEY: usize = 5;

pub(crate) fn compare(scale: &Scale) -> Comparison {
    let slipring =
        || Slipring { setup: Setup::Disk, surface: Surface::Redis, program: vec![scale.binary.clone()] };
    let keys = scale.keys as usize / 10;
    let pipelines = (scale.time.as_secs_f64() * PIPELINES_PER_SECOND).ceil() as usize;
    Comparison {
        name: "security",
        title: "One process, on disk: without protection, with TLS and a limited user, and with encrypted data on disk",
        loads: LOADS.map(|(command, pipeline)| format!("{command}, pipelines of {pipeline}")).into(),
        peers: vec![
            Box::new(Redis::new(Setup::Disk)),
            Box::new(RedisWithTls(Redis::new(Setup::Disk))),
            Box::new(slipring()),
            Box::new(SlipringWithTls(slipring())),
            Box::new(SealedSlipring(slipring())),
        ],
        rounds: scale.rounds,
        work: Box::new(move |server| measure(server, keys, pipelines)),
    }
}

/// The time of one run of redis-benchmark.
struct Spent {
    seconds: f64,
    cpu_seconds: f64,
}

fn measure(server: &Server<'_>, keys: usize, pipelines: usize) -> Result<Round> {
    send(server, keys, ("SET", 100), keys * WRITES_PER_KEY)?;
    let mut round = Round::default();
    for load @ (_, pipeline) in LOADS {
        server.processes.wait_until_quiet()?;
        let short = send(server, keys, load, CONNECTIONS * pipeline)?;
        let long = send(server, keys, load, (CONNECTIONS + pipelines) * pipeline)?;
        let operations = (pipelines * pipeline) as f64;
        round.samples.push(Sample {
            per_second: operations / (long.seconds - short.seconds),
            cpu_us: (long.cpu_seconds - short.cpu_seconds) * 1e6 / operations,
            latencies_us: None,
        });
    }
    Ok(round)
}

/// Runs redis-benchmark, which fails if the server answers with an error.
fn send(
    server: &Server<'_>,
    keys: usize,
    (command, pipeline): (&str, usize),
    requests: usize,
) -> Result<Spent> {
    let port = server.endpoint.ports.first().context("a system has a port")?;
    let line =
        format!("--csv -p {port} -c {CONNECTIONS} -d 100 -r {keys} -t {command} -P {pipeline} -n {requests}");
    let arguments: Vec<&str> = line.split(' ').chain(server.login().iter().copied()).collect();
    let (before, began) = (server.processes.times()?, Instant::now());
    output("redis-benchmark", &arguments)?;
    Ok(Spent {
        seconds: began.elapsed().as_secs_f64(),
        cpu_seconds: server.processes.times()?.since(&before),
    })
}
