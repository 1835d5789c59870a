//! One of three replicas lacks the latest values of some keys, and no hint knows it. Measures the cost of the repair.
//!
//! The third node stops, its records are copied, and it starts again. That start has nothing to repair, so it shows the cost of
//! a start and of building the tree. Then all three nodes acknowledge new values. The third node stops, gets the older records
//! back, and starts a second time. Its other files stay, because the cluster refuses an older copy of a whole directory.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask::shell::output;

use super::pipeline::{Pipeline, for_each_key, name, set};
use crate::client::Client;
use crate::figures::Figures;
use crate::nodes::{Node, metric, wait_until_over};
use crate::processes::Processes;
use crate::regions::Region;
use crate::setup::Size;
use crate::system::Server;

const DIFFERENCES: u32 = 1000;
/// The folder of the records in a data directory.
const RECORDS: &str = "data";
/// The value that the third node loses.
const LATER: &str = "the-later-value.";
/// The comparisons after a start are over if no node reads a record for this time.
const CALM: Duration = Duration::from_secs(2);
/// The pairs of three nodes. Each has one exchange in an interval.
const PAIRS: f64 = 3.0;
const READS: &str = "slipring_exchange_reads_total";

const EXCHANGED: &str = "keys exchanged";

pub(crate) fn measure(server: &mut Server, size: Size) -> Result<Figures> {
    let keys = size.keys;
    ensure!(keys >= DIFFERENCES, "this row needs at least {DIFFERENCES} keys");
    let older = server.folder().join("older");
    let processes = &mut server.processes;
    let region = server.regions.first_mut().context("the nodes have no proxies")?;
    for_each_key(&region.nodes, keys, set)?;
    wait_until_equal(&region.nodes)?;
    processes.wait_until_quiet()?;
    let records = region.stop_last(processes)?.data.join(RECORDS);
    copy(&records, &older)?;
    let equal = start_third(region, processes)?;

    let changed: Vec<String> = (0..DIFFERENCES).map(|index| name(index * (keys / DIFFERENCES))).collect();
    let mut pipeline = Pipeline::new(region.first()?, 0);
    for some in changed.chunks(100) {
        pipeline.run(some.iter().map(|key| format!("SET {key} {LATER}")))?;
    }
    wait_until_equal(&region.nodes)?;
    region.stop_last(processes)?;
    std::fs::remove_dir_all(&records)?;
    std::fs::rename(&older, &records)?;
    let differing = start_third(region, processes)?;
    let found = differing.get(EXCHANGED).unwrap_or_default();
    ensure!(found >= DIFFERENCES.into(), "the exchanges found only {found} of {DIFFERENCES} differing keys");
    check_own_copy(region.nodes.last().context("the third node runs")?, &changed)?;
    let mut figures = Figures::default();
    figures.add_step("no key differs", equal);
    figures.add_step(&format!("{DIFFERENCES} keys differ"), differing);
    Ok(figures)
}

/// Waits until no hint is left, and as many exchanges as there are pairs have read no record.
fn wait_until_equal(nodes: &[Node]) -> Result<()> {
    let exchanges = || metric(nodes, "slipring_exchanges_total");
    wait_until_over(|| Ok(metric(nodes, "slipring_hints_waiting")? == 0.0))?;
    wait_until_over(|| {
        let (reads, before) = (metric(nodes, READS)?, exchanges()?);
        wait_until_over(|| {
            sleep(CALM);
            Ok(exchanges()? >= before + PAIRS * quorum_buckets(nodes)?)
        })?;
        Ok(metric(nodes, READS)? == reads)
    })
}

/// The number of buckets that have exchanges.
fn quorum_buckets(nodes: &[Node]) -> Result<f64> {
    let buckets = crate::nodes::buckets(nodes.first().context("a cluster has a node")?)?;
    let has_shards = |bucket: &&serde_json::Value| bucket.pointer("/shards/0").is_some();
    Ok((buckets.len() - buckets.iter().filter(has_shards).count()) as f64)
}

/// Starts the third node, and waits for the end of its comparisons.
fn start_third(region: &mut Region, processes: &mut Processes) -> Result<Figures> {
    // The counters of the third node begin at 0 with its start.
    let counters = |nodes: &[Node]| -> Result<[f64; 3]> {
        let others =
            metric(nodes, "slipring_hints_delivered_total")? + metric(nodes, "slipring_read_repairs_total")?;
        Ok([metric(nodes, READS)?, metric(nodes, "slipring_exchanged_keys_total")?, others])
    };
    let [reads_before, exchanged_before, others_before] = counters(&region.nodes)?;
    let (bytes_before, began) = (region.peer_bytes(), Instant::now());
    region.start_next(processes)?;
    // A node is ready when it has compared all its records with each peer that it reaches.
    wait_until_over(|| Ok(metric(region.nodes.last(), "slipring_ready")? == 1.0))?;
    let seconds = began.elapsed().as_secs_f64();
    // The peers begin comparisons too, which may end later.
    wait_until_over(|| {
        let reads = metric(&region.nodes, READS)?;
        sleep(CALM);
        Ok(metric(&region.nodes, READS)? == reads)
    })?;
    let bytes = (region.peer_bytes() - bytes_before) as f64;
    let [reads, exchanged, others] = counters(&region.nodes)?;
    ensure!(others == others_before, "hints or reads have repaired {} keys", others - others_before);
    let mut figures = Figures::default();
    figures.add("MB between peers", bytes / 1e6);
    figures.add("records read", reads - reads_before);
    figures.add(EXCHANGED, exchanged - exchanged_before);
    figures.add("s until equal", seconds);
    Ok(figures)
}

/// Fails if the node's own copy lacks a later value.
fn check_own_copy(node: &Node, keys: &[String]) -> Result<()> {
    let mut client = Client::connect_to(node.redis)?;
    client.ask(&["SLIPRING.ACKS", "1", "1"])?;
    for key in keys {
        ensure!(
            client.text(&["GET", key])? == LATER,
            "the third node is ready, but has an old value of {key}"
        );
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    output("cp", &["-a", &from.to_string_lossy(), &to.to_string_lossy()]).map(drop)
}
