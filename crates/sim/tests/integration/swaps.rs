//! `SWAPDB` and `FLUSHDB` among reads and writes under faults, and the planted bug.

use slipring_model::Bug;
use slipring_sim::internals::Options;
use slipring_sim::internals::swaps::{LastStep, run, run_abandoned};

/// `cargo xtask sim --swaps` runs more seeds.
#[test]
fn swapped_databases_are_linearizable() {
    for report in [0, 1].map(|seed| run(seed, &Options::default(), None)) {
        assert!(report.verdict.is_ok(), "{report}");
        assert!(report.counts.contains_key("histories linearizable"), "{report}");
        assert!(report.counts.contains_key("swaps"), "choose another seed: {report}");
    }
}

/// The dead host has led the layout group with the first seed, and followed with the second.
#[test]
fn leader_lifts_the_fence_of_a_dead_host() {
    for last_step in [LastStep::Raise, LastStep::Seal] {
        for report in [0, 1].map(|seed| run_abandoned(seed, last_step)) {
            assert!(report.verdict.is_ok(), "{last_step:?}: {report}");
        }
    }
}

#[test]
fn swap_without_a_fence_is_caught() {
    let mut reports = (0..20).map(|seed| run(seed, &Options::default(), Some(Bug("SwapWithoutFence"))));
    assert!(reports.any(|report| report.verdict.is_err_and(|violation| violation.checker == "linearizable")));
}
