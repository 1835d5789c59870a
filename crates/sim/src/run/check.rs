//! The last phase: clients read every key once more, and the rules are applied to the whole history.

use std::collections::BTreeSet;

use super::TASK_MS;
use super::copies::is_down;
use super::probe::has_covered_copy;
use crate::check::{Terms, check, check_layouts};
use crate::history::{BucketKind, Operation, Outcome};
use crate::violation::Violation;
use crate::world::World;

/// Counters of the nodes for their repairs, and the name of each in a report.
const REPAIRS: [(&str, &str); 6] = [
    ("slipring_tombstones_purged_total ", "tombstones purged"),
    ("slipring_purge_rounds_total ", "rounds of the purge"),
    ("slipring_read_repairs_total ", "read repairs"),
    ("slipring_hints_delivered_total ", "hints delivered"),
    ("slipring_exchanged_keys_total ", "keys exchanged"),
    ("slipring_writes_repeated_total ", "writes repeated"),
];

/// Counts the repairs of all nodes since each last started.
pub(super) fn count_repairs(world: &World) {
    for node in (0..world.hosts.len()).filter_map(|host| world.node(host)) {
        let metrics = node.metrics();
        for (metric, name) in REPAIRS {
            let lines =
                metrics.lines().filter_map(|line| line.strip_prefix(metric)?.trim().parse::<u64>().ok());
            world.journal.count(name, lines.sum());
        }
    }
}

/// Reads every key that a client ever named, on every host.
pub(super) fn read_everything(world: &mut World) -> Result<(), Violation> {
    let operations = world.workload.history.operations();
    let mut keys: BTreeSet<(BucketKind, String)> =
        operations.into_iter().map(|operation| (operation.bucket, operation.key)).collect();
    keys.retain(|(bucket, key)| has_covered_copy(world, *bucket, key));
    for host in world.members() {
        let client = world.client(host, "reader").ok_or_else(|| is_down(host))?;
        let keys = keys.clone();
        let task = async move {
            let read = |(bucket, key): (BucketKind, String)| {
                let action = bucket.full_read(&key);
                client.perform(bucket, key, action, true)
            };
            futures::future::join_all(keys.into_iter().map(read)).await
        };
        let answers = world.run_task(host, TASK_MS, task)?.unwrap_or_default();
        if answers.is_empty() || !answers.iter().all(Outcome::is_answer) {
            let other = answers.into_iter().find(|outcome| !outcome.is_answer());
            let story = format!("host {host} does not answer every last read: {other:?}");
            return Err(Violation::new("serving", story));
        }
    }
    Ok(())
}

/// Applies every rule about histories and layouts. If a majority was lost, the time before that is also judged alone.
pub(super) fn apply_rules(world: &World, terms: &Terms) -> Result<(), Violation> {
    let operations = world.workload.history.operations();
    if let Some(lost_ms) = world.ledger.majority_lost_ms() {
        check(&operations_before(&operations, lost_ms), &world.ledger.terms_before_loss(terms))?;
    }
    let coverage = check(&operations, terms)?;
    check_layouts(&world.observations)?;
    coverage.into_iter().for_each(|(name, times)| world.journal.count(name, times));
    Ok(())
}

/// The operations that had begun by this time, with the answers until then.
pub(crate) fn operations_before(operations: &[Operation], end_ms: u64) -> Vec<Operation> {
    let begun = operations.iter().filter(|operation| operation.start_ms < end_ms);
    let as_known = |operation: &Operation| {
        let end = operation.end.clone().filter(|(ended_ms, _)| *ended_ms < end_ms);
        Operation { end, ..operation.clone() }
    };
    begun.map(as_known).collect()
}
