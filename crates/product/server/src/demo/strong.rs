//! The demonstration of a strong bucket: clients transfer money while the leader is killed, and audits check the sum.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use slipring_client::output::{note, say};
use slipring_node::ShardStatus;

use super::bank::{ACCOUNTS, Audit, BUCKET, Bank, SUM, Transfer};
use super::cluster::Cluster;
use super::{Options, bar};
use crate::client::table;

const CLIENTS: usize = 4;
/// The time limit for each step, and for a pause between two transfers.
const PATIENCE: Duration = Duration::from_secs(60);
/// The pause between two audits, and after a failed request.
const PAUSE: Duration = Duration::from_millis(20);

/// The outcomes of the transfers, and the audits so far.
#[derive(Clone, Copy)]
struct Tally {
    acknowledged: u64,
    overtaken: u64,
    unknown: u64,
    audits: u64,
    acknowledged_at: Instant,
    /// The longest time between two acknowledged transfers.
    pause_max: Duration,
}

/// Runs the demonstration. Fails if the sum changes, or if a transfer is lost or repeated.
pub(super) fn run(options: &Options, mut cluster: Cluster) -> anyhow::Result<()> {
    let nodes = usize::from(options.nodes);
    patiently("cannot open the accounts", || Bank::at(&cluster.http_address(0)).open())?;
    wait_for_replicas(&cluster, 0)?;
    let banks: Vec<Bank> = (0..nodes).map(|node| Bank::at(&cluster.http_address(node))).collect();
    let (tally, is_done) = (Mutex::new(Tally::new()), AtomicBool::new(false));
    let victim = std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (banks, tally, is_done) = (&banks, &tally, &is_done);
            scope.spawn(move || transfer(banks, client, tally, is_done));
        }
        let victim = audit_and_kill(&mut cluster, &banks, &tally, options.transfers);
        is_done.store(true, Ordering::Relaxed);
        victim
    })?;
    let (mut tally, bar) =
        (tally.into_inner(), bar(nodes as u64, "node restarted, auditing through each node"));
    cluster.restart(victim)?;
    cluster.wait_until_connected()?;
    wait_for_replicas(&cluster, victim)?;
    let mut last = None;
    for node in 0..nodes {
        let audit = patiently("cannot read the accounts", || Bank::at(&cluster.http_address(node)).audit())?;
        check(audit, tally.acknowledged..=tally.acknowledged + tally.unknown)?;
        (last, tally.audits) = (Some(audit), tally.audits + 1);
        bar.inc(1);
    }
    bar.finish();
    report(&tally, last.context("the cluster has no nodes")?)?;
    if !options.exit {
        explain(&cluster)?;
        cluster.wait_for_interrupt();
    }
    Ok(())
}

/// Makes transfers through one node, and changes to the next one after a failure.
fn transfer(banks: &[Bank], first: usize, tally: &Mutex<Tally>, is_done: &AtomicBool) {
    for bank in banks.iter().cycle().skip(first) {
        loop {
            if is_done.load(Ordering::Relaxed) {
                return;
            }
            let transfer = bank.transfer();
            tally.lock().count(transfer);
            if matches!(transfer, Transfer::Failed | Transfer::Unknown) {
                break;
            }
        }
        std::thread::sleep(PAUSE);
    }
}

/// Audits through all nodes in turn, and kills the leader after half of the transfers. Returns the killed node.
fn audit_and_kill(
    cluster: &mut Cluster,
    banks: &[Bank],
    tally: &Mutex<Tally>,
    count: u64,
) -> anyhow::Result<usize> {
    let bar = bar(count, "transferring, all nodes running");
    audit_until(banks, tally, count / 2, &bar)?;
    let victim = patiently("cannot find the leader", || leader(cluster))?;
    cluster.kill(victim)?;
    let message = format!("transferring, the leader (node {}) killed with SIGKILL", victim + 1);
    if bar.is_hidden() {
        note!("{message}");
    }
    bar.set_message(message);
    // The clients did not wait for the kill, and half of the transfers must come after it.
    let end = tally.lock().acknowledged + count.div_ceil(2);
    audit_until(banks, tally, end, &bar)?;
    bar.finish();
    Ok(victim)
}

fn audit_until(banks: &[Bank], tally: &Mutex<Tally>, end: u64, bar: &ProgressBar) -> anyhow::Result<()> {
    for bank in banks.iter().cycle() {
        let before = *tally.lock();
        bar.set_position(before.acknowledged.min(bar.length().unwrap_or(end)));
        if before.acknowledged >= end {
            break;
        }
        ensure!(before.acknowledged_at.elapsed() < PATIENCE, "no transfer was acknowledged for {PATIENCE:?}");
        // The killed node does not answer, and the others wait for the election.
        if let Ok(audit) = bank.audit() {
            let mut after = tally.lock();
            after.audits += 1;
            // Each client may have one transfer that has happened, and that it has not counted yet.
            check(audit, before.acknowledged..=after.acknowledged + after.unknown + CLIENTS as u64)?;
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

fn check(audit: Audit, expected: std::ops::RangeInclusive<u64>) -> anyhow::Result<()> {
    let Audit { sum, transfers } = audit;
    ensure!(
        sum == SUM,
        "THE SUM HAS CHANGED: the accounts have {sum} instead of {SUM}; please report this bug"
    );
    ensure!(
        expected.contains(&transfers),
        "A TRANSFER WAS LOST OR REPEATED: the bucket counts {transfers} instead of {expected:?}; please report this bug"
    );
    Ok(())
}

fn shard(cluster: &Cluster, node: usize) -> anyhow::Result<ShardStatus> {
    let bucket = cluster.status(node)?.buckets.into_iter().find(|bucket| bucket.name == BUCKET);
    bucket.and_then(|bucket| bucket.shards.into_iter().next()).context("the node does not know the bucket")
}

/// The number of the node that leads the shard.
fn leader(cluster: &Cluster) -> anyhow::Result<usize> {
    let (leader, nodes) = (shard(cluster, 0)?.leader, cluster.status(0)?.nodes);
    let address =
        &nodes.iter().find(|node| Some(node.id) == leader).context("the shard has no leader")?.addresses.http;
    (0..nodes.len())
        .find(|node| cluster.http_address(*node) == *address)
        .context("the leader has an unknown address")
}

/// Waits until three replicas vote and have all entries, so that the shard survives the loss of one.
fn wait_for_replicas(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    patiently("the replicas of the bucket are not ready", || {
        let replicas = shard(cluster, node)?.replicas;
        let ready = replicas
            .iter()
            .filter(|replica| replica.is_voter && replica.is_whole && replica.lag == 0)
            .count();
        if ready < 3 {
            bail!(
                "{ready} of 3 are current; the log of node {} ends with:\n{}",
                node + 1,
                cluster.log_tail(node)
            );
        }
        Ok(())
    })
}

/// Repeats a step until it succeeds.
fn patiently<T>(failure: &'static str, step: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match step() {
            Err(_) if began.elapsed() < PATIENCE => std::thread::sleep(PAUSE),
            result => return result.context(failure),
        }
    }
}

fn report(tally: &Tally, last: Audit) -> anyhow::Result<()> {
    let mut table = table(&["result", "number", "meaning"]);
    let rows = [
        ("acknowledged", tally.acknowledged.to_string(), "transfers that the cluster confirmed"),
        ("overtaken", tally.overtaken.to_string(), "not made: an account had changed since it was read"),
        ("unknown", tally.unknown.to_string(), "no confirmation: made completely, or not at all"),
        ("stored", last.transfers.to_string(), "transfers that the bucket has counted"),
        (
            "longest pause",
            format!("{} ms", tally.pause_max.as_millis()),
            "between two acknowledged transfers",
        ),
        ("audits", tally.audits.to_string(), "reads of all accounts in one transaction"),
    ];
    for (result, number, meaning) in rows {
        table.add_row([result, &number, meaning]);
    }
    say!("{table}");
    say!("The sum of the {ACCOUNTS} accounts was {} in every audit.", last.sum);
    Ok(())
}

fn explain(cluster: &Cluster) -> anyhow::Result<()> {
    let http = cluster.http_address(0);
    say!("\nThe cluster is still running. Try any node, for instance:");
    say!("  slipring status --node http://{http}");
    say!("  slipring watch account:0 --bucket {BUCKET} --from 1 --node http://{http}");
    say!("Its dashboard is at http://{http}/");
    say!("Ctrl-C stops it and removes its data.");
    Ok(())
}

impl Tally {
    fn new() -> Self {
        let (acknowledged_at, pause_max) = (Instant::now(), Duration::ZERO);
        Self { acknowledged: 0, overtaken: 0, unknown: 0, audits: 0, acknowledged_at, pause_max }
    }

    fn count(&mut self, transfer: Transfer) {
        match transfer {
            Transfer::Acknowledged => {
                self.acknowledged += 1;
                self.pause_max = self.pause_max.max(self.acknowledged_at.elapsed());
                self.acknowledged_at = Instant::now();
            }
            Transfer::Overtaken => self.overtaken += 1,
            Transfer::Unknown => self.unknown += 1,
            Transfer::Failed => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_fails_on_another_sum_or_count() {
        let verdict =
            |sum, transfers| check(Audit { sum, transfers }, 5..=6).map_err(|error| error.to_string());
        assert_eq!((verdict(SUM, 5), verdict(SUM, 6)), (Ok(()), Ok(())));
        assert!(verdict(SUM - 1, 5).is_err_and(|error| error.starts_with("THE SUM HAS CHANGED")));
        assert!(verdict(SUM, 4).is_err() && verdict(SUM, 7).is_err());
    }
}
