//! Conversions of buckets under faults, and their planted bugs.

use slipring_model::Bug;
use slipring_sim::internals::conversion::{Slowness, run, run_slow};

/// These seeds begin without a fault, and with a loss of power. `cargo xtask sim --convert` runs more.
#[test]
fn conversions_lose_no_acknowledged_write() {
    for report in [0, 6].map(|seed| run(seed, None)) {
        assert!(report.verdict.is_ok(), "{report}");
    }
}

/// A host learns of the cancellation before the leader of a shard does, and forwards a write to it.
#[test]
fn cancellation_within_the_fence_rejects_no_request() {
    let report = run(199, None);
    assert!(report.verdict.is_ok(), "{report}");
    assert!(report.to_string().contains(" 1 cancelled conversions"), "choose another seed: {report}");
}

#[test]
fn conversions_end_on_slow_disks() {
    let report = run_slow(0, Slowness { sync_ms: 200, distance_ms: 0 });
    assert!(report.verdict.is_ok(), "{}", report.story());
}

#[test]
fn conversions_end_between_distant_hosts() {
    let report = run_slow(1, Slowness { sync_ms: 0, distance_ms: 50 });
    assert!(report.verdict.is_ok(), "{report}");
}

#[test]
fn planted_bugs_are_caught() {
    for bug in [Bug("SwitchWithoutFence"), Bug("LastCopyFromOneReplica")] {
        // These seeds begin with replicas that differ.
        let mut violations = (1..180).step_by(9).filter_map(|seed| run(seed, Some(bug)).verdict.err());
        assert!(
            violations.any(|violation| matches!(violation.checker, "no_lost_write" | "no_resurrection")),
            "{bug:?}"
        );
    }
}
