//! The archive of logs under a steady load, with a distant target.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::pipeline::name;
use crate::client::Client;
use crate::distant_target;
use crate::figures::{ERRORS, Figures};
use crate::measure::{join, while_repeating};
use crate::nodes::{self, Node};
use crate::processes::peak_bytes;
use crate::setup::Size;
use crate::system::Server;

const DATABASES: u32 = 16;
/// The load of all databases together.
const BYTES_PER_SECOND: u32 = 10_000_000;
const VALUE_BYTES: u32 = 25_000;
/// The interval between two looks at the lag.
const INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Written {
    values: u32,
    errors: u32,
    longest: Duration,
}

pub(crate) fn distant(server: &mut Server, size: Size) -> Result<Figures> {
    let node = server.first_node()?;
    let mut numbers = Vec::new();
    for index in 0..DATABASES {
        let bucket = format!("db{index}");
        let created: Value = serde_json::from_str(
            &server.command(&["bucket", "create", &bucket, "--preset", "strong", "--json"])?,
        )?;
        numbers.push(created.get("number").and_then(Value::as_u64).context("a bucket has a number")?);
        server.wait_for_voters(&bucket, 1)?;
    }
    server.command(&["backup", "schedule", distant_target::ADDRESS, "--every", "1d"])?;
    nodes::wait_until_over(|| Ok(field(node, "/v1/backups", "/last")?.is_object()))?;

    let mut lag_seconds = 0.0;
    let note_lag = || {
        lag_seconds = nodes::metric([node], "slipring_backup_log_lag_seconds")?.max(lag_seconds);
        Ok(())
    };
    let began = Instant::now();
    let written: Vec<Written> = while_repeating(INTERVAL, note_lag, || {
        scope(|scope| {
            let writers: Vec<_> =
                numbers.iter().map(|number| scope.spawn(|| write(node, *number, size))).collect();
            writers.into_iter().map(join).collect()
        })
    })?;
    let ended = Instant::now();
    let ended_ms = UNIX_EPOCH.elapsed()?.as_millis() as u64;
    nodes::wait_until_over(|| {
        Ok(field(node, "/v1/backups", "/archive/until_ms")?.as_u64() >= Some(ended_ms))
    })?;
    let catching_up = ended.elapsed();
    let buckets = field(node, "/v1/backups/window", "/buckets")?;
    let is_whole = |bucket: &&Value| {
        bucket.get("until_ms").and_then(Value::as_u64) >= Some(ended_ms)
            && bucket.get("gaps").and_then(Value::as_array).is_some_and(Vec::is_empty)
    };
    let whole = buckets.as_array().into_iter().flatten().filter(is_whole).count();
    ensure!(whole == DATABASES as usize, "the archive has all writes of only {whole} databases");

    let bytes: f64 = written.iter().map(|one| f64::from(one.values) * f64::from(VALUE_BYTES)).sum();
    let longest = written.iter().map(|one| one.longest).max().unwrap_or_default();
    let mut figures = Figures::default();
    figures.add("written, MB/s", bytes / 1e6 / (ended - began).as_secs_f64());
    figures.add("longest write, ms", longest.as_secs_f64() * 1e3);
    figures.add("largest lag of the archive, s", lag_seconds);
    figures.add("last write archived after, s", catching_up.as_secs_f64());
    figures.add("peak memory, MB", server.processes.ids().map(peak_bytes).sum::<Result<f64>>()? / 1e6);
    figures.add(ERRORS, written.iter().map(|one| f64::from(one.errors)).sum());
    Ok(figures)
}

/// Writes one database's share of the load.
fn write(node: &Node, database: u64, size: Size) -> Result<Written> {
    let pause = Duration::from_secs(1) * VALUE_BYTES * DATABASES / BYTES_PER_SECOND;
    let mut client = Client::connect_to(node.redis)?;
    client.ask(&["SELECT", &database.to_string()])?;
    let mut written = Written::default();
    let began = Instant::now();
    while began.elapsed() < size.time {
        let value: String = (0..VALUE_BYTES).map(|_| char::from(fastrand::u8(..0x80))).collect();
        let sent = Instant::now();
        match client.ask(&["SET", &name(fastrand::u32(..size.keys)), &value]) {
            Ok(_) => written.values += 1,
            Err(_) => written.errors += 1,
        }
        written.longest = written.longest.max(sent.elapsed());
        sleep((pause * (written.values + written.errors)).saturating_sub(began.elapsed()));
    }
    Ok(written)
}

fn field(node: &Node, path: &str, pointer: &str) -> Result<Value> {
    let answer: Value = serde_json::from_str(&nodes::http(node.http, path)?)?;
    Ok(answer.pointer(pointer).cloned().unwrap_or_default())
}
