//! The demonstration: three real nodes on this machine, one of which is killed during writes.

mod bank;
mod blobs;
mod cluster;
mod federation;
mod load;
mod strong;

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use slipring_client::output::{note, say};

use crate::client::table;
use cluster::Cluster;
use load::{Outcome, Tally};

/// The time limit for the repair of the restarted node.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// The options of the demonstration.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: u8,
    /// The number of keys to write.
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Show a strong bucket instead: transfers between accounts keep their sum while the leader is killed.
    #[arg(long, conflicts_with = "keys")]
    strong: bool,
    /// The number of transfers of --strong.
    #[arg(long, default_value_t = 3_000, requires = "strong", value_parser = clap::value_parser!(u64).range(100..))]
    transfers: u64,
    /// Show a federation instead: three regions of one node each compete for names, while one region dies and returns.
    #[arg(long, conflicts_with_all = ["keys", "strong", "nodes"])]
    federation: bool,
    /// The number of names of --federation.
    #[arg(long, default_value_t = 1_000, requires = "federation", value_parser = clap::value_parser!(u32).range(30..=1_000_000))]
    names: u32,
    /// Show blobs instead: six nodes store a file, two of them are destroyed, and the others read and repair it.
    #[arg(long, conflicts_with_all = ["keys", "strong", "federation", "nodes"])]
    blobs: bool,
    /// The size of the file of --blobs, in MiB.
    #[arg(long, default_value_t = 200, requires = "blobs", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    mebibytes: u32,
    /// Stop the cluster at the end, instead of leaving it running.
    #[arg(long)]
    exit: bool,
}

/// Runs the demonstration. Returns `false` if an acknowledged write was lost.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    if options.federation {
        return federation::run(options).map(|()| true);
    }
    if options.blobs {
        return blobs::run(options, form(blobs::NODES)?).map(|()| true);
    }
    let mut cluster = form(options.nodes)?;
    if options.strong {
        return strong::run(options, cluster).map(|()| true);
    }
    let victim = usize::from(options.nodes) - 1;
    let outcomes = write_and_kill(options, &mut cluster, victim)?;
    let mut tally = Tally::of(&outcomes);
    let survivors: Vec<usize> = (0..victim).collect();
    for node in survivors.iter().take(2) {
        read_back(&cluster, *node, &outcomes, &mut tally, "reading from a surviving node")?;
    }
    let hints = cluster.hints()?;
    repair(&mut cluster, victim)?;
    read_back(&cluster, victim, &outcomes, &mut tally, "reading from the restarted node")?;
    report(&tally, hints)?;
    if !options.exit {
        explain(&cluster)?;
        cluster.wait_for_interrupt();
    }
    Ok(tally.lost == 0 && tally.wrong == 0)
}

fn form(nodes: u8) -> anyhow::Result<Cluster> {
    let bar = bar(u64::from(nodes), "forming the cluster");
    let mut cluster = Cluster::new()?;
    for _ in 0..nodes {
        cluster.start_node()?;
        bar.inc(1);
    }
    cluster.wait_until_connected()?;
    bar.finish();
    Ok(cluster)
}

/// Writes all keys, and kills a node after half of them.
fn write_and_kill(options: &Options, cluster: &mut Cluster, victim: usize) -> anyhow::Result<Vec<Outcome>> {
    let bar = bar(options.keys as u64, "writing, all nodes running");
    let load = load::Load::start(cluster.redis_addresses(), options.keys);
    let half = options.keys / 2;
    let mut is_dead = false;
    while !load.is_done() {
        bar.set_position(load.done() as u64);
        if !is_dead && load.done() >= half {
            cluster.kill(victim)?;
            is_dead = true;
            bar.set_message(format!("writing, node {} killed with SIGKILL", victim + 1));
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    bar.set_position(options.keys as u64);
    bar.finish();
    if !is_dead {
        bail!("all keys were written before the node was killed; use more keys with --keys");
    }
    load.outcomes()
}

fn read_back(
    cluster: &Cluster,
    node: usize,
    outcomes: &[Outcome],
    tally: &mut Tally,
    action: &str,
) -> anyhow::Result<()> {
    let bar = bar(outcomes.len() as u64, &format!("{action} (node {})", node + 1));
    load::verify(&cluster.redis_address(node), outcomes, tally, |done| bar.set_position(done as u64))
        .with_context(|| {
            format!("node {} did not respond; its log ends with:\n{}", node + 1, cluster.log_tail(node))
        })?;
    bar.finish();
    Ok(())
}

/// Restarts the killed node, and waits until the other nodes have delivered all its hints.
fn repair(cluster: &mut Cluster, victim: usize) -> anyhow::Result<()> {
    let before = cluster.hints()?;
    let bar = bar(before.max(1), &format!("node {} restarted, receiving missed writes", victim + 1));
    cluster.restart(victim)?;
    cluster.wait_until_connected()?;
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    loop {
        let left = cluster.hints()?;
        bar.set_position(before.saturating_sub(left));
        if left == 0 {
            break;
        }
        if Instant::now() > deadline {
            bail!("{left} hints are still undelivered after {REPAIR_TIMEOUT:?}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    bar.set_position(before.max(1));
    bar.finish();
    Ok(())
}

fn report(tally: &Tally, hints: u64) -> anyhow::Result<()> {
    let mut table = table(&["result", "keys", "meaning"]);
    let rows = [
        ("written", tally.written, "sent to the cluster"),
        ("acknowledged", tally.acknowledged, "the cluster confirmed a quorum of copies"),
        ("refused", tally.refused, "not stored"),
        ("unknown", tally.unknown, "no reply before the connection broke: may be stored or not"),
        ("lost", tally.lost, "acknowledged, but later missing on a node"),
        ("wrong", tally.wrong, "found with a value that was never written"),
        ("repaired", hints as usize, "missed by the killed node, and delivered after its restart"),
    ];
    for (result, count, meaning) in rows {
        table.add_row([result.to_owned(), count.to_string(), meaning.to_owned()]);
    }
    say!("{table}");
    Ok(())
}

fn explain(cluster: &Cluster) -> anyhow::Result<()> {
    let (redis, http) = (cluster.redis_address(0), cluster.http_address(0));
    say!("\nThe cluster is still running. Try any node, for instance:");
    say!("  slipring cli --redis {redis} get key:0");
    say!("  curl http://{http}/v1/kv/default/key:0");
    say!("  slipring status --node http://{http}");
    say!("Its dashboard is at http://{http}/");
    say!("Ctrl-C stops it and removes its data.");
    Ok(())
}

fn bar(length: u64, message: &str) -> ProgressBar {
    let target = if std::io::stderr().is_terminal() {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    };
    if target.is_hidden() {
        note!("{message}");
    }
    let bar = ProgressBar::with_draw_target(Some(length), target);
    let style = ProgressStyle::with_template("{bar:30} {pos:>7}/{len:<7} {elapsed:>4}  {msg}");
    bar.set_style(style.expect("the template is right"));
    bar.set_message(message.to_owned());
    bar
}
