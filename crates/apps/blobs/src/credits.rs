//! The leader of the first bucket of blobs collects the results of all audits, and writes them to the audit log.
//!
//! Failures are written at once. Otherwise the pause between two rounds doubles up to ten minutes, so a new cluster soon has
//! standings, and the log of an old one grows slowly. Results that a dying node has not passed on are lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slipring_logs::{Log, Logs};
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_tasks::join_all;

use crate::host::BlobHost;
use crate::ledger::{CREDITS_LOG, Ledger, Round, Tally};
use crate::limits::SHORT_PATIENCE;
use crate::message::Question;
use crate::metrics::Incident;
use crate::status;

const INTERVAL: Duration = Duration::from_secs(2);
const PAUSE_MS_MAX: u64 = 600_000;

pub(crate) async fn run(host: Arc<BlobHost>) {
    let mut pending = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_accountant = host.led().first().is_some_and(|led| host.buckets().first() == Some(led));
        if is_accountant && let Err(error) = account(&host, &mut pending).await {
            Incident::BackgroundTask.note(format_args!("credits: {error}"));
        }
    }
}

/// The size of the log, and its last standings.
pub(crate) async fn load(host: &BlobHost) -> Result<(u64, Ledger), Error> {
    let log = log(host)?;
    let size = log.size().await?;
    for index in (0..size).rev() {
        let entry = log.get(index).await?.unwrap_or_default();
        if let Some((_, ledger)) =
            Ledger::read(index, &entry).map_err(|problem| Error::new(ErrorKind::Corrupt, problem))?
        {
            return Ok((size, ledger));
        }
    }
    Ok((size, Ledger::default()))
}

async fn account(host: &BlobHost, pending: &mut BTreeMap<NodeId, Tally>) -> Result<(), Error> {
    let ((size, ledger), layout) = (load(host).await?, host.node.layout());
    let question = Question::Findings(ledger.distrusted());
    let asked: Vec<_> =
        layout.nodes().keys().map(|node| host.peers.ask(*node, &question, SHORT_PATIENCE)).collect();
    let answers: Vec<Result<BTreeMap<NodeId, Tally>, _>> = join_all(asked).await;
    for (node, found) in answers.into_iter().flatten().flatten() {
        pending.entry(node).or_default().add(found);
    }
    pending.retain(|node, _| layout.nodes().contains_key(node));
    let pause_ms = PAUSE_MS_MAX.min((INTERVAL.as_millis() as u64) << size.min(16));
    let is_due = host.node.wall_ms().abs_diff(ledger.at_ms) >= pause_ms
        || pending.values().any(|found| found.failed > 0);
    if pending.is_empty() || !is_due {
        return Ok(());
    }
    // After an unknown outcome the results are dropped, so that no failure counts twice.
    let (censuses, results) = (status::gather(host).await.buckets, std::mem::take(pending));
    let held = |node| censuses.iter().filter_map(|census| census.held.get(node)).sum();
    let round: Round = layout
        .nodes()
        .keys()
        .map(|node| (*node, (results.get(node).copied().unwrap_or_default(), held(node))))
        .collect();
    let appended = log(host)?.append(ledger.entry(size, host.node.wall_ms(), &round)).await;
    if appended.as_ref().is_err_and(|error| error.kind != ErrorKind::OutcomeUnknown) {
        *pending = results;
    }
    appended.map(drop)
}

fn log(host: &BlobHost) -> Result<Log, Error> {
    Ok(Logs::of(&host.node)?.system_log(CREDITS_LOG.trim_start_matches('_')))
}
