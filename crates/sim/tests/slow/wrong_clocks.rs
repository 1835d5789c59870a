//! Leases and watched keys under wrong clocks: the promises hold, and their planted bugs are caught.

use slipring_model::Bug;
use slipring_sim::internals::wrong_clocks::run;

/// The number of seeds, which together combine each error of a clock with each kind of restart.
const SEEDS: u64 = 28;

#[test]
fn leases_and_watched_keys_outlast_wrong_clocks() {
    for seed in 0..SEEDS {
        let report = run(seed, None);
        assert!(
            report.verdict.is_ok() && report.counts.contains_key("watched transactions checked"),
            "{report}"
        );
    }
}

#[test]
fn bugs_of_leases_and_watched_keys_are_caught() {
    for (bug, checker) in
        [(Bug("LeaseFollowsMedian"), "early_lease"), (Bug("SharedDeletionNotes"), "false_abort")]
    {
        let is_caught = (0..SEEDS).any(|seed| {
            let verdict = run(seed, Some(bug)).verdict;
            println!("{bug:?}, seed {seed}: {verdict:?}");
            verdict.is_err_and(|violation| violation.checker == checker)
        });
        assert!(is_caught, "{bug:?}");
    }
}
