//! The check that a blob is available. The command draws the chunks and checks their proofs itself, so it trusts only the root.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::json;
use slipring_apps::blobs::{Content, Hash};
use slipring_client::output::{note, say};
use slipring_http::base64;
use slipring_security::Secret;

use crate::client::{Client, at};

/// The loss for which the command states its chance.
const LOSS: f64 = 0.01;

pub(super) fn run(client: &Client, path: &str, root: Option<Hash>, samples: u32) -> anyhow::Result<bool> {
    let listed = client.ask_json("GET", &format!("{path}?extents=true"), None)?;
    let extents: Vec<Content> =
        serde_json::from_value(at(&listed, "/extents").clone()).context("the node lists no extents")?;
    let found = Hash::root(&extents);
    ensure!(root.is_none_or(|root| root == found), "the blob has the root {found}, so it is another one");
    let chunks = extents.iter().fold(0, |sum: usize, extent| sum.saturating_add(extent.chunks()));
    let drawn = draw(chunks, samples as usize)?;
    let (bar, mut failed) = (client.bar("sampling {bar:30} {pos}/{len} chunks", drawn.len() as u64), 0);
    let mut first = 0_usize;
    for (number, extent) in extents.iter().enumerate() {
        let end = first.saturating_add(extent.chunks());
        for chunk in drawn.range(first..end).map(|chunk| chunk - first) {
            if let Err(error) = check(client, &format!("{path}?extent={number}&chunk={chunk}"), extent, chunk)
            {
                if failed == 0 {
                    bar.suspend(|| note!("slipring: chunk {chunk} of extent {number}: {error:#}"));
                }
                failed += 1;
            }
            bar.inc(1);
        }
        first = end;
    }
    bar.finish_and_clear();
    let (count, is_all) = (drawn.len(), drawn.len() == chunks);
    let chance = if is_all { 1.0 } else { 1.0 - (1.0 - LOSS).powf(count as f64) };
    match (client.is_json, failed) {
        (true, _) => say!(
            "{}",
            json!({ "root": found, "chunks": chunks, "samples": count, "failed": failed, "available": failed == 0, "confidence": chance })
        ),
        (false, 0) if is_all => say!("available: all {chunks} chunks match the root {found}"),
        (false, 0) => say!(
            "available: {count} random chunks of {chunks} match the root {found}; a loss of 1 % shows with a chance of {:.1} %",
            chance * 100.0
        ),
        (false, _) => say!("NOT available: {failed} of {count} chunks are missing or wrong"),
    }
    Ok(failed == 0)
}

/// Different numbers below `count`. The cluster must not be able to foresee them.
fn draw(count: usize, samples: usize) -> anyhow::Result<BTreeSet<usize>> {
    if samples >= count {
        return Ok((0..count).collect());
    }
    let mut drawn = BTreeSet::new();
    while drawn.len() < samples {
        let [a, b, c, d, e, f, g, h, ..] = Secret::random().context("the system has no random numbers")?.0;
        drawn.insert((u64::from_le_bytes([a, b, c, d, e, f, g, h]) % count as u64) as usize);
    }
    Ok(drawn)
}

fn check(client: &Client, path: &str, extent: &Content, chunk: usize) -> anyhow::Result<()> {
    let sample = client.ask_json("GET", path, None)?;
    let field = |name| {
        at(&sample, name).as_str().and_then(|text| base64::decode(text.as_bytes())).unwrap_or_default()
    };
    ensure!(extent.proves(&field("/hashes"), chunk, &field("/chunk")), "its proof does not lead to the root");
    Ok(())
}
