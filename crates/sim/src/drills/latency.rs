//! Latency bounds of quorum buckets on the simulated clock: writes beside a slow node, and recovery at new addresses.

use super::{Drill, HOSTS, become_whole, keys, perform, require, run, set};
use crate::check::no_late_write::REQUEST_TIMEOUT_MS;
use crate::history::{BucketKind, Outcome};
use crate::plan::{Fault, Plan};
use crate::run::inject_faults;
use crate::violation::Violation;
use crate::world::World;

const SLOW_HOST: usize = 2;
/// A fault outlasts its drill.
const FAULT_MS: u64 = 600_000;
const WRITES: usize = 60;
/// The request timeout, with room for the timer's interval and for a forwarded reply.
const WRITE_MS_MAX: u64 = REQUEST_TIMEOUT_MS + 100;
const RELOCATION_MS_MAX: u64 = 20_000;

fn assert_passes(drill: Drill) {
    for report in (0..3).map(|seed| run(drill, seed, None)) {
        assert!(report.verdict.is_ok(), "{report}");
    }
}

/// Writes through the healthy hosts. Each write ends within the request timeout, and most succeed.
fn write_beside(world: &mut World, fault: Fault) -> Result<(), Violation> {
    inject_faults(world, &Plan { faults: vec![(0, fault)] }, 10)?;
    let mut written = 0;
    for (key, host) in keys(WRITES).zip((0..SLOW_HOST).cycle()) {
        let began_ms = world.journal.now_ms();
        let outcome = perform(world, host, BucketKind::Fsync, &key, set("value"))?;
        let took_ms = world.journal.now_ms() - began_ms;
        require(took_ms <= WRITE_MS_MAX, "time_limit", || format!("{key}: {outcome:?} after {took_ms} ms"))?;
        written += usize::from(outcome == Outcome::Written);
    }
    require(written >= WRITES * 3 / 4, "serving", || format!("only {written} of {WRITES} writes succeeded"))
}

#[test]
fn writes_end_in_time_beside_a_paused_node() {
    assert_passes(|world| write_beside(world, Fault::Pause { host: SLOW_HOST, for_ms: FAULT_MS }));
}

#[test]
fn writes_end_in_time_beside_a_slow_disk() {
    assert_passes(|world| {
        write_beside(world, Fault::SlowDisk { host: SLOW_HOST, by_ms: 60_000, for_ms: FAULT_MS })
    });
}

#[test]
fn cluster_recovers_in_time_at_new_addresses() {
    assert_passes(|world| {
        let began_ms = world.journal.now_ms();
        inject_faults(world, &Plan { faults: vec![(0, Fault::RelocateAll { down_ms: 100 })] }, 10)?;
        world.run_until(RELOCATION_MS_MAX, |world| (0..HOSTS).all(|host| world.node(host).is_some()))?;
        become_whole(world)?;
        let took_ms = world.journal.now_ms() - began_ms;
        require(took_ms <= RELOCATION_MS_MAX, "convergence", || format!("the recovery took {took_ms} ms"))
    });
}
