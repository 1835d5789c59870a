//! Runs of a sloppy bucket: the first seeds pass, and each planted bug is caught.

use slipring_sim::internals::sloppy::{Bug, run};

const SEEDS_PER_HUNT: u64 = 40;

#[test]
fn handoff_loses_and_revives_nothing() {
    for seed in 0..2 {
        let report = run(seed, None);
        assert!(report.verdict.is_ok() && report.counts.contains_key("keys on stand-ins"), "{report}");
    }
}

#[test]
fn oracle_catches_revived_keys() {
    for bug in [Bug("PurgeIgnoresStandIns"), Bug("DeleteOnlySeen")] {
        let is_caught =
            |seed: &u64| run(*seed, Some(bug)).verdict.is_err_and(|found| found.checker == "oracle");
        let seed = (0..SEEDS_PER_HUNT).find(is_caught).unwrap_or_else(|| panic!("{bug:?} survives"));
        println!("{bug:?} is caught at seed {seed}");
    }
}
