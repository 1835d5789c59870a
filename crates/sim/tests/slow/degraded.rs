//! Strong buckets under one lasting fault: each fault is survived, and its planted bugs are caught.

use slipring_model::Bug;
use slipring_sim::internals::degraded::run;

/// Seeds that are so far apart have the same kind of fault.
const COURSES: usize = 7;
const SEEDS_PER_HUNT: usize = 12;
/// Each bug, the seed that last caught it, and the checker that must catch it.
const HUNTS: [(Bug, u64, &str); 6] = [
    (Bug("SleepThroughSilence"), 4, "failover"),
    (Bug("FixedElectionTimeout"), 7, "progress"),
    (Bug("HeartbeatsBehindData"), 22, "stability"),
    (Bug("TrustCommittedEntries"), 40, "shards"),
    (Bug("RepeatTerms"), 5, "no_lost_write"),
    (Bug("TrustTornLog"), 6, "shards"),
];

#[test]
fn shards_make_progress_under_each_lasting_fault() {
    for seed in 0..COURSES as u64 {
        let report = run(seed, None);
        assert!(report.verdict.is_ok() && report.counts.contains_key("increments checked"), "{report}");
    }
}

#[test]
fn bugs_of_elections_and_histories_are_caught() {
    let survives = |(bug, first, checker): &(Bug, u64, &str)| {
        !(*first..).step_by(COURSES).take(SEEDS_PER_HUNT).any(|seed| {
            let verdict = run(seed, Some(*bug)).verdict;
            println!("{bug:?}, seed {seed}: {verdict:?}");
            verdict.is_err_and(|violation| violation.checker == *checker)
        })
    };
    assert_eq!(HUNTS.into_iter().filter(survives).collect::<Vec<_>>(), []);
}
