//! Loads that need a preparation, a check or a client of their own.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xtask::shell::output;
use xtask::tools;

use crate::client::Client;
use crate::figures::Figures;
use crate::load::{Clients, Done, Endpoint, Length, Load};
use crate::measure::{Shape, cost, join, timed_load};
use crate::nodes::has_all_voters;
use crate::processes::wait_until;
use crate::protocol::{Operation, Protocol};
use crate::setup::{Access, Size};
use crate::system::Server;

const SCRIPT: &str = "return redis.call('set', KEYS[1], ARGV[1])";
const EVALSHA: Operation =
    Operation::Write("EVALSHA 55b22c0d0cedf3866879ce7c854970626dcef0c3 1 key:{key} xxx");

/// The user has a key pattern, so the server checks each command. redis-benchmark also reads the settings.
const TLS_USER: &str = "ACL SETUSER bench on >only-for-benchmarks ~key:* +@read +@write +config|get";
/// All servers use the same cipher, because the client offers only one.
const TLS_LOGIN: &str =
    "--tls --insecure --tls-ciphersuites TLS_AES_256_GCM_SHA384 --user bench -a only-for-benchmarks";
/// redis-benchmark has no time limit, so it sends this many pipelines for each second of a load.
const TLS_PIPELINES_PER_SECOND: f64 = 20_000.0;

const LOG: &str = "bench";
const LOG_ENTRIES_PER_CALL: usize = 10;

pub(crate) fn cached_script(server: &Server, shape: Shape, size: Size) -> Result<Figures> {
    server.endpoint.client()?.ask(&["SCRIPT", "LOAD", SCRIPT])?;
    timed_load(server, EVALSHA, shape, size)
}

/// The load generator has no TLS, so redis-benchmark sends this load. It fails at the first error reply.
pub(crate) fn tls(server: &Server, shape: Shape, size: Size) -> Result<Figures> {
    tools::REDIS.install()?;
    let port = server.endpoint.first()?.port();
    let run = |program, line: String| output(program, &Vec::from_iter(line.split(' ')));
    run("redis-cli", format!("-e --tls --insecure -p {port} {TLS_USER}"))?;
    let Shape { connections, pipeline } = shape;
    let operations = (size.time.as_secs_f64() * TLS_PIPELINES_PER_SECOND) as usize * pipeline;
    let options =
        format!("-q -p {port} -c {connections} -P {pipeline} -d 100 -r {} -n {operations}", size.keys);
    let mut figures = Figures::default();
    for command in ["SET", "GET"] {
        let step = cost(server, || {
            let began = Instant::now();
            run("redis-benchmark", format!("{options} -t {command} {TLS_LOGIN}"))?;
            Ok(Done { operations, seconds: began.elapsed().as_secs_f64(), ..Done::default() })
        })?;
        figures.add_step(command, step);
    }
    Ok(figures)
}

/// An operation is a message that every subscriber has received. The latency is that of the publisher.
pub(crate) fn publish(server: &Server, subscribers: usize, size: Size) -> Result<Figures> {
    let mut clients = Vec::new();
    for _ in 0..subscribers {
        let mut client = server.endpoint.client()?;
        client.ask(&["SUBSCRIBE", "bench"])?;
        clients.push(client);
    }
    let receive = |mut client: Client| -> Result<usize> {
        let mut count = 0;
        while client.reply()? && client.last_text() != b"end" {
            count += 1;
        }
        Ok(count)
    };
    let load = Load {
        operation: Operation::Write("PUBLISH bench {value}"),
        pipeline: 16,
        length: Length::For(size.time),
    };
    cost(server, || {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                clients.into_iter().map(|client| scope.spawn(move || receive(client))).collect();
            let began = Instant::now();
            let done = Clients::open(&server.endpoint, 1, 1)?.run(load)?;
            server.endpoint.client()?.ask(&["PUBLISH", "bench", "end"])?;
            for thread in threads {
                let received = join(thread)?;
                ensure!(
                    received == done.operations,
                    "a subscriber got {received} of {} messages",
                    done.operations
                );
            }
            Ok(Done { seconds: began.elapsed().as_secs_f64(), ..done })
        })
    })
}

/// Each request takes a name that no other request wants.
pub(crate) fn names(server: &mut Server, connections: usize, size: Size) -> Result<Figures> {
    let mut addresses = Vec::new();
    for node in server.regions.iter().flat_map(|region| &region.nodes) {
        wait_until(|| has_all_voters(node, "names", 1, server.setup.nodes))?;
        addresses.push(node.http);
    }
    server.endpoint = Endpoint { protocol: Protocol::Names, addresses, slots: None };
    timed_load(server, Operation::Set, Shape { connections, pipeline: 1 }, size)
}

/// An operation is one entry. Afterwards the log must contain every acknowledged entry.
pub(crate) fn audit_log(server: &mut Server, connections: usize, size: Size) -> Result<Figures> {
    server.command(&["log", "enable"])?;
    server.wait_for_voters("audit-logs", 1)?;
    let is_grpc = server.setup.access == Access::Grpc;
    let entries = if is_grpc { LOG_ENTRIES_PER_CALL } else { 1 };
    server.endpoint.protocol =
        if is_grpc { Protocol::LogCalls { log: LOG, entries } } else { Protocol::Log(LOG) };
    let mut clients = Clients::open(&server.endpoint, connections, size.keys)?;
    let mut appended = 0;
    let figures = cost(server, || {
        let done =
            clients.run(Load { operation: Operation::Set, pipeline: 1, length: Length::For(size.time) })?;
        appended = done.operations * entries;
        Ok(Done { operations: appended, ..done })
    })?;
    let verified: Value = serde_json::from_str(&server.command(&["log", "verify", LOG, "--json"])?)?;
    let stored = verified.get("size").and_then(Value::as_u64).context("a log has a size")? as usize;
    // A failed append may have an unknown outcome.
    let possible = appended..=appended + figures.errors() * entries;
    ensure!(possible.contains(&stored), "{appended} entries were appended, and the log contains {stored}");
    Ok(figures)
}
