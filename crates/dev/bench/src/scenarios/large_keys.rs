//! Very large collections: the cost of their commands, and the events that could delay other clients.

use std::iter::once;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::client::Client;
use crate::figures::Figures;
use crate::load::Done;
use crate::measure::{CONCURRENT, timed_load, while_repeating};
use crate::processes::{retry, wait_until};
use crate::protocol::Operation::{self, Read, Write};
use crate::setup::Size;
use crate::system::Server;
use crate::template::Template;

/// The members that one round trip adds.
const BATCH: u32 = 1000;
/// The keys of the other client, which reach almost all partitions.
const SMALL_KEYS: u32 = 1000;
/// The other client's pause after each request. It leaves the CPUs to the server, and can hide as much of a delay.
const PAUSE: Duration = Duration::from_micros(200);
/// Adds [`BATCH`] jobs of 1,000 bytes, which do not compress.
const PUSH_JOBS: &str = "RPUSH jobs {value:1000}{times:1000}";

/// A type of collection. Its key has the name of the type.
pub(crate) struct Kind {
    /// The start of a command that adds members.
    add: &'static str,
    /// The arguments of that command for each member.
    member: &'static str,
    /// A read for which a quorum bucket needs its index of the key.
    first_use: &'static str,
    /// Commands that keep the size of the key.
    loads: &'static [Operation],
}

pub(crate) const STRONG: &[Kind] = &[HASH, SET, SORTED_SET, LIST, STREAM];
pub(crate) const QUORUM: &[Kind] = &[HASH, SORTED_SET];

const HASH: Kind = Kind {
    add: "HSET hash",
    member: " member:{key} {key}",
    first_use: "HLEN hash",
    loads: &[Read("HGET hash member:{key}"), Write("HSET hash member:{key} {n}"), Read("HLEN hash")],
};
const SET: Kind = Kind {
    add: "SADD set",
    member: " member:{key}",
    first_use: "SCARD set",
    loads: &[Read("SISMEMBER set member:{key}")],
};
const SORTED_SET: Kind = Kind {
    add: "ZADD zset",
    member: " {key} member:{key}",
    first_use: "ZRANK zset member:000000000000",
    loads: &[
        Write("ZADD zset {n} member:{key}"),
        Read("ZRANK zset member:{key}"),
        Read("ZCARD zset"),
        Read("ZRANGE zset {middle} {middle+9}"),
    ],
};
const LIST: Kind = Kind {
    add: "RPUSH list",
    member: " member:{key}",
    first_use: "LINDEX list 50",
    loads: &[Write("RPOPLPUSH list list"), Read("LINDEX list {middle}")],
};
const STREAM: Kind = Kind {
    add: "XADD stream *",
    member: " field {key}",
    first_use: "XLEN stream",
    loads: &[Write("XADD stream MAXLEN {size} * field {n}")],
};

impl Kind {
    pub(crate) fn key(&self) -> &'static str {
        self.add.split(' ').nth(1).expect("the key follows the name of the command")
    }

    fn fill(&self, client: &mut Client, members: u32) -> Result<()> {
        for first in (0..members).step_by(BATCH as usize) {
            let numbers = first..members.min(first + BATCH);
            let batch = numbers.map(|number| self.member.replace("{key}", &format!("{number:012}")));
            // `XADD` adds one entry. A transaction needs only one sync for all of them.
            if self.key() == STREAM.key() {
                let adds = batch.map(|member| format!("{}{member}", self.add));
                client.run_lines(once("MULTI".to_owned()).chain(adds).chain(once("EXEC".to_owned())))?;
            } else {
                client.run_lines([format!("{}{}", self.add, batch.collect::<String>())])?;
            }
        }
        Ok(())
    }

    /// A quorum bucket rejects this read while it builds the index.
    fn first_use(&self, client: &mut Client) -> Result<()> {
        wait_until(|| client.ask(&Vec::from_iter(self.first_use.split(' '))))
    }
}

pub(crate) fn commands(server: &Server, kind: &Kind, size: Size) -> Result<Figures> {
    let mut client = server.endpoint.client()?;
    kind.fill(&mut client, size.keys)?;
    kind.first_use(&mut client)?;
    server.processes.wait_until_quiet()?;
    let mut figures = Figures::default();
    for &operation in kind.loads {
        figures.add_step(operation.name(), timed_load(server, operation, CONCURRENT, size)?);
    }
    Ok(figures)
}

pub(crate) fn restart_and_delete(server: &mut Server, kinds: &[Kind], size: Size) -> Result<Figures> {
    for kind in kinds {
        kind.fill(&mut server.endpoint.client()?, size.keys)?;
    }
    server.processes.wait_until_quiet()?;
    server.restart()?;
    let mut client = server.endpoint.client()?;
    let mut figures = baseline(server, size.time)?;
    for kind in kinds {
        let step = waits(server, size.time / 5, || kind.first_use(&mut client))?;
        figures.add_step(&format!("first use of the {}", kind.key()), step);
    }
    for key in kinds.iter().map(Kind::key) {
        let step = waits(server, size.time, || {
            ensure!(client.text(&["DEL", key])? == "1", "the {key} is missing");
            Ok(())
        })?;
        figures.add_step(&format!("DEL of the {key}"), step);
    }
    Ok(figures)
}

/// Shrinks the cache below the size of its large key. Writes that fill the cache would delay the other client themselves.
pub(crate) fn evict(server: &mut Server, size: Size) -> Result<Figures> {
    let mut client = server.endpoint.client()?;
    HASH.fill(&mut client, size.keys)?;
    ensure!(client.counter("stats", "evicted_keys:")? == 0, "the hash does not fit in the cache");
    let mut figures = baseline(server, size.time)?;
    let step = waits(server, size.time, || {
        server.command(&["bucket", "set", "cache", "--set", "max_bytes=1MiB"])?;
        // Unlike a command on the key, `INFO` does not count as a use of it.
        wait_until(|| Ok(client.counter("memory", "used_memory:")? <= 1 << 20))
    })?;
    figures.add_step("eviction", step);
    ensure!(client.text(&["EXISTS", HASH.key()])? == "0", "the hash was not evicted; use more --keys");
    Ok(figures)
}

/// The life of a long queue: it is filled, scanned and renamed, loses its older half in a trim, and is drained.
///
/// No step waits until the node is quiet, so the other client also sees all the work that a step leaves behind.
pub(crate) fn backlog(server: &mut Server, size: Size) -> Result<Figures> {
    let batches = size.keys.div_ceil(BATCH);
    let jobs = batches * BATCH;
    let kept = jobs / 2;
    let mut figures = baseline(server, size.time)?;
    let mut client = server.endpoint.client()?;
    let mut step = |name: &str, key: &str, length: u32, event: &dyn Fn(&mut Client) -> Result<()>| {
        let seen = waits_from_now(server, size.time, || event(&mut client));
        figures.add_step(name, seen.with_context(|| format!("the {name} has failed"))?);
        let left = client.text(&["LLEN", key])?;
        ensure!(left == length.to_string(), "the {name} has left {left} jobs instead of {length}");
        Ok(())
    };
    let push = Template::pipeline(PUSH_JOBS, size.keys);
    step("fill", "jobs", jobs, &|client| (0..batches).try_for_each(|_| client.run_for(&push, [0])))?;
    step("scan", "jobs", jobs, &|client| {
        client.scan_all()?;
        client.ask(&["KEYS", "*"]).map(drop)
    })?;
    step("rename", "late", jobs, &|client| client.ask(&["RENAME", "jobs", "late"]).map(drop))?;
    step("trim", "late", kept, &|client| client.run_lines([format!("LTRIM late -{kept} -1")]))?;
    step("drain", "late", 0, &|client| {
        (0..kept.div_ceil(BATCH)).try_for_each(|_| client.run_lines([format!("LPOP late {BATCH}")]))
    })?;
    Ok(figures)
}

/// Writes the small keys, and measures the waits that the disk and the machine cause.
fn baseline(server: &Server, time: Duration) -> Result<Figures> {
    retry(|| {
        server.endpoint.client()?.run_lines((0..SMALL_KEYS).map(|key| format!("SET small:{key} value")))
    })?;
    let mut figures = Figures::default();
    figures.add_step("no event", waits(server, time, || Ok(()))?);
    Ok(figures)
}

/// As [`waits_from_now`], once the server is quiet.
fn waits(server: &Server, after: Duration, event: impl FnOnce() -> Result<()>) -> Result<Figures> {
    server.processes.wait_until_quiet()?;
    waits_from_now(server, after, event)
}

/// The waits of another client during an event, and for some time after it.
fn waits_from_now(server: &Server, after: Duration, event: impl FnOnce() -> Result<()>) -> Result<Figures> {
    let mut client = server.endpoint.client()?;
    let mut done = Done::default();
    let request = || {
        let key = format!("small:{}", fastrand::u32(..SMALL_KEYS));
        let line: &[&str] = if fastrand::bool() { &["GET", &key] } else { &["SET", &key, "value"] };
        let began = Instant::now();
        // A rejection counts as a wait.
        retry(|| client.ask(line))?;
        done.latencies.push(began.elapsed());
        Ok(())
    };
    let took = while_repeating(PAUSE, request, || {
        let began = Instant::now();
        event()?;
        let took = began.elapsed();
        std::thread::sleep(after);
        Ok(took)
    })?;
    done.latencies.sort_unstable();
    let mut figures = Figures::default();
    figures.add("longest wait, ms", done.latency_ms(1.0));
    figures.add("p99.9, ms", done.latency_ms(0.999));
    figures.add("the event itself, ms", took.as_secs_f64() * 1e3);
    Ok(figures)
}
