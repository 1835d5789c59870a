//! Runs with a single client: the first seeds give it the replies of Redis, and the planted bug is caught.

use slipring_sim::internals::Options;
use slipring_sim::internals::one_client::{Bug, LATE_MERGE, run};

const SEEDS_PER_HUNT: u64 = 100;

#[test]
fn one_client_is_never_surprised() {
    for seed in 0..2 {
        let report = run(seed, &Options::default(), None);
        let is_known_bug = report.verdict.as_ref().is_err_and(|found| found.checker == LATE_MERGE);
        assert!((report.verdict.is_ok() || is_known_bug) && report.operations > 1_000, "{report}");
    }
}

#[test]
fn overwrite_that_keeps_increments_is_caught() {
    let is_caught = |seed: &u64| {
        let report = run(*seed, &Options::default(), Some(Bug("OverwriteKeepsIncrements")));
        report.verdict.is_err_and(|found| found.checker == "one_client")
    };
    let seed = (0..SEEDS_PER_HUNT).find(is_caught).expect("the bug survives");
    println!("it is caught at seed {seed}");
}
