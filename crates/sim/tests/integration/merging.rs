//! Runs that the oracle judges: the first seeds pass, and each planted bug is caught.

use slipring_sim::internals::merging::{Bug, run};

/// Each bug, with the seed that last caught it.
const HUNTS: [(Bug, u64); 4] = [
    (Bug("LastRemovalClears"), 3),
    (Bug("ExpireBeforeDelivery"), 9),
    (Bug("TtlRewritesValue"), 3),
    (Bug("ClearWithoutBaselines"), 5),
];
const SEEDS_PER_HUNT: usize = 30;

#[test]
fn merges_lose_no_acknowledged_write() {
    for seed in 0..2 {
        let report = run(seed, None);
        assert!(report.verdict.is_ok() && report.operations > 100, "{report}");
    }
}

#[test]
fn oracle_catches_planted_bugs() {
    for (bug, first) in HUNTS {
        let is_caught =
            |seed: &u64| run(*seed, Some(bug)).verdict.is_err_and(|found| found.checker == "oracle");
        let caught_at = (first..).step_by(2).take(SEEDS_PER_HUNT).find(is_caught);
        let seed = caught_at.unwrap_or_else(|| panic!("{bug:?} survives"));
        println!("{bug:?} is caught at seed {seed}");
    }
}
