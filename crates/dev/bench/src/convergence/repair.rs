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
use super::progress::{bar, verdict};
use crate::client::Client;
use crate::nodes::{Node, metric, wait_until_over};
use crate::processes::Processes;
use crate::regions::Region;

const DIFFERENCES: u32 = 1000;
/// The keys of the smaller run. With few keys in the larger run, it has a tenth of those.
const FEWER_KEYS: u32 = 1_000_000;
/// The goal for the traffic of a repair.
const TRAFFIC_BYTES_MAX: f64 = 5e6;
/// The folder of the records in a data directory.
const RECORDS: &str = "data";
/// The value that the third node loses.
const LATER: &str = "the-later-value.";
/// The comparisons after a start are over if no node reads a record for this time.
const CALM: Duration = Duration::from_secs(2);
/// The pairs of three nodes. Each has one exchange in an interval.
const PAIRS: f64 = 3.0;
const READS: &str = "slipring_exchange_reads_total";

/// The cost of one start of the third node, for all nodes together.
struct Cost {
    bytes: f64,
    reads: f64,
    exchanged: f64,
    /// The time until the third node has compared its records with both peers.
    seconds: f64,
}

/// The two starts with one number of keys.
struct Starts {
    keys: u32,
    equal: Cost,
    differing: Cost,
}

/// Returns the tables, in Markdown.
pub(super) fn measure(binary: &str, keys: u32) -> Result<String> {
    let few = measure_starts(binary, if keys > FEWER_KEYS { FEWER_KEYS } else { keys / 10 })?;
    let many = measure_starts(binary, keys)?;
    let traffic = many.differing.bytes.max(few.differing.bytes);
    let ratio = |of: fn(&Cost) -> f64| of(&many.differing) / of(&few.differing);
    let mut text = format!(
        "\n- Among {} keys, the start with the repair has {:.2} times the duration, {:.2} times the reads and {:.2} times the \
         traffic that it has among {}.\n- Traffic: {:.2} MB with the start, under {} MB: {}.\n\n\
         | keys | start of the third node | MB between peers | records read | keys exchanged | s until equal |\n\
         |--:|---|--:|--:|--:|--:|\n",
        many.keys,
        ratio(|cost| cost.seconds),
        ratio(|cost| cost.reads),
        ratio(|cost| cost.bytes),
        few.keys,
        traffic / 1e6,
        TRAFFIC_BYTES_MAX / 1e6,
        verdict(traffic < TRAFFIC_BYTES_MAX)
    );
    for Starts { keys, equal, differing } in [many, few] {
        text += &differing.row(keys, &format!("{DIFFERENCES} keys differ"));
        text += &equal.row(keys, "no key differs: only the start and the tree");
    }
    Ok(text)
}

fn measure_starts(binary: &str, keys: u32) -> Result<Starts> {
    let folder = tempfile::Builder::new().prefix("slipring-bench-repair-").tempdir()?;
    let (processes, older) = (&mut Processes::default(), folder.path().join("older"));
    let mut region = Region::start(binary, folder.path(), 0, 3, processes)?;
    for_each_key("repair: writing", &region.nodes, keys, set)?;
    let progress = bar(format!("repair among {keys} keys:"), 4)?;
    let step = |message: &'static str, position| {
        progress.set_position(position);
        progress.set_message(message);
    };
    progress.enable_steady_tick(Duration::from_secs(1));

    step("waiting for equal replicas", 0);
    wait_until_equal(&region.nodes)?;
    processes.wait_until_quiet()?;
    step("a start without differences", 1);
    let records = region.stop_last(processes)?.data.join(RECORDS);
    copy(&records, &older)?;
    let equal = start_third(&mut region, processes)?;

    step("writing the differences", 2);
    let changed: Vec<String> = (0..DIFFERENCES).map(|index| name(index * (keys / DIFFERENCES))).collect();
    let mut pipeline = Pipeline::new(region.first()?, 0)?;
    for some in changed.chunks(100) {
        pipeline.run(some.iter().map(|key| format!("SET {key} {LATER}")))?;
    }
    wait_until_equal(&region.nodes)?;
    step("a start with differences", 3);
    region.stop_last(processes)?;
    std::fs::remove_dir_all(&records)?;
    std::fs::rename(&older, &records)?;
    let differing = start_third(&mut region, processes)?;
    let found = differing.exchanged;
    ensure!(found >= DIFFERENCES.into(), "the exchanges found only {found} of {DIFFERENCES} differing keys");
    check_own_copy(region.nodes.last().context("the third node runs")?, &changed)?;
    Ok(Starts { keys, equal, differing })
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
fn start_third(region: &mut Region<'_>, processes: &mut Processes) -> Result<Cost> {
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
    Ok(Cost { bytes, reads: reads - reads_before, exchanged: exchanged - exchanged_before, seconds })
}

/// Fails if the node's own copy lacks a later value.
fn check_own_copy(node: &Node, keys: &[String]) -> Result<()> {
    let mut client = Client::connect_to(node.redis_address()?)?;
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

impl Cost {
    fn row(&self, keys: u32, start: &str) -> String {
        let Self { bytes, reads, exchanged, seconds } = self;
        format!("| {keys} | {start} | {:.2} | {reads} | {exchanged} | {seconds:.1} |\n", bytes / 1e6)
    }
}
