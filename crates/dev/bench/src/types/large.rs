//! Very large keys: the cost of their commands beside that on small keys, and the events that could delay other clients.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xtask::shell::output;

use super::kinds::{self, HASH, Kind, LIST, SET, SORTED_SET, STREAM};
use super::waits::Bystander;
use crate::client::Client;
use crate::comparison::{Comparison, Round};
use crate::generator;
use crate::peer::{Server, Setup, wait_until};
use crate::scale::Scale;

const SMALL_KEYS: &str = "Slipring (small keys)";
const LARGE_KEYS: &str = "Slipring (large keys)";
const FEW_MEMBERS: u32 = 100;

/// One comparison for each kind of bucket.
pub(super) fn all(scale: &Scale) -> Vec<Comparison> {
    let copy = scale.clone();
    let cache = Comparison {
        name: "large",
        title: "cache",
        loads: Vec::new(),
        peers: vec![scale.named(LARGE_KEYS, Setup::Cache)],
        rounds: scale.rounds,
        work: Box::new(move |server| evict(server, &copy)),
    };
    vec![
        compare(scale.clone(), "strong", Setup::SyncedDisk, &[HASH, SET, SORTED_SET, LIST, STREAM]),
        compare(scale.clone(), "quorum", Setup::Disk, &[HASH, SORTED_SET]),
        cache,
    ]
}

fn compare(scale: Scale, bucket: &'static str, setup: Setup, kinds: &'static [Kind]) -> Comparison {
    Comparison {
        name: "large",
        title: bucket,
        loads: kinds.iter().flat_map(|kind| kind.loads).map(|load| kinds::command(load).to_owned()).collect(),
        peers: vec![scale.named(SMALL_KEYS, setup), scale.named(LARGE_KEYS, setup)],
        rounds: scale.rounds,
        work: Box::new(move |server| measure(server, kinds, &scale)),
    }
}

fn short_time(scale: &Scale) -> Duration {
    (scale.time / 5).max(Duration::from_secs(1))
}

fn measure(server: &mut Server<'_>, kinds: &[Kind], scale: &Scale) -> Result<Round> {
    let is_large = server.name() == LARGE_KEYS;
    let members = if is_large { scale.keys } else { FEW_MEMBERS };
    let (mut client, mut round) = (Client::open(&server.endpoint)?, Round::default());
    for kind in kinds {
        kind.fill(&mut client, members).and_then(|()| kind.first_use(&mut client)).context(kind.key)?;
        server.processes.wait_until_quiet()?;
        for load in kind.loads {
            let line = kinds::arguments(load, members);
            round.samples.push(generator::measure(server, kinds::command(load), &line, short_time(scale))?);
        }
    }
    if is_large {
        // The other node ends first, so that it takes no processor from the second client.
        server.let_others_run();
        round.figures = restart_and_delete(server, kinds, scale)?;
    }
    Ok(round)
}

fn restart_and_delete(server: &mut Server<'_>, kinds: &[Kind], scale: &Scale) -> Result<Vec<(String, f64)>> {
    server.restart()?;
    let (mut client, mut bystander) = (Client::open(&server.endpoint)?, Bystander::open(server)?);
    bystander.watch("none", scale.time, || Ok(()))?;
    for kind in kinds {
        let event = format!("first use of the {} after a restart", kind.key);
        bystander.watch(&event, short_time(scale), || kind.first_use(&mut client))?;
    }
    for Kind { key, .. } in kinds {
        bystander.watch(&format!("`DEL` of the {key}"), scale.time, || {
            ensure!(client.text(&["DEL", key])? == "1", "the key is missing");
            Ok(())
        })?;
    }
    Ok(bystander.figures)
}

/// Shrinks the cache below the size of its large key. Writes that fill the cache would delay the second client themselves.
fn evict(server: &Server<'_>, scale: &Scale) -> Result<Round> {
    let addresses: Value = serde_json::from_slice(&std::fs::read(server.folder().join("ready-1"))?)?;
    let node = format!("http://{}", addresses.get("http").and_then(Value::as_str).context("an address")?);
    let mut client = Client::open(&server.endpoint)?;
    HASH.fill(&mut client, scale.keys)?;
    ensure!(client.counter("stats", "evicted_keys:")? == 0, "the hash does not fit in the cache");
    let mut bystander = Bystander::open(server)?;
    bystander.watch("none", scale.time, || Ok(()))?;
    bystander.watch("eviction of the hash", scale.time, || {
        output(&scale.binary, &["bucket", "set", "cache", "--set", "max_bytes=1MiB", "--node", &node])?;
        // Unlike a command on the key, `INFO` does not count as a use of it.
        wait_until(|| Ok(client.counter("memory", "used_memory:")? <= 1 << 20))
    })?;
    ensure!(client.text(&["EXISTS", HASH.key])? == "0", "the hash was not evicted");
    Ok(Round { samples: Vec::new(), figures: bystander.figures })
}
