//! A hung disk costs the clients of other nodes no more than a dead node, and its node says that it cannot serve.

use super::{become_whole, node, reports, require, status};
use crate::faults;
use crate::history::{BucketKind, Operation, Outcome};
use crate::plan::{Fault, Plan};
use crate::run::inject_faults;
use crate::violation::Violation;
use crate::world::World;

const HUNG: usize = 2;
/// The time in which the others also give up a dead node, in simulated milliseconds.
const NOTICING_MS: u64 = 4_000;
const WATCHED_MS: u64 = 5_000;
/// A slower request has waited for a time limit.
const SLOW_MS: u64 = 500;

pub(crate) fn run(world: &mut World) -> Result<(), Violation> {
    world.workload.open();
    let plan =
        Plan { faults: vec![(0, Fault::HangDisk { host: HUNG, for_ms: NOTICING_MS + WATCHED_MS + 3_000 })] };
    inject_faults(world, &plan, NOTICING_MS)?;
    let from_ms = world.journal.now_ms();
    world.run_for(WATCHED_MS)?;
    world.workload.close();
    world.run_for(1_500)?;
    let needs_the_host = |operation: &Operation| {
        operation.bucket == BucketKind::Single || operation.client.starts_with(&format!("client-{HUNG}-"))
    };
    let mut operations = world.workload.history.operations();
    operations.retain(|operation| operation.start_ms >= from_ms && !needs_the_host(operation));
    require(operations.len() > 100, "half_alive", || format!("only {} requests ran", operations.len()))?;
    let harmed = operations.iter().find(|operation| match &operation.end {
        Some((_, Outcome::Unknown(_) | Outcome::Refused(_))) | None => true,
        Some((end_ms, _)) => end_ms - operation.start_ms > SLOW_MS,
    });
    require(harmed.is_none(), "half_alive", || harmed.map(Operation::describe).unwrap_or_default())?;
    let reasons = status(world, 0)?.stop_advice.wholeness.reasons;
    let is_reported = node(world, HUNG)?.is_ready().is_err()
        && reports(world, HUNG, "slipring_disk_hung 1")?
        && reasons.iter().any(|reason| reason.contains("hangs"));
    require(is_reported, "half_alive", || format!("a hung disk is not reported: {reasons:?}"))?;
    faults::end_all(world);
    become_whole(world)
}
