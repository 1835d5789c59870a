//! Runs with several clusters: they repeat exactly, their faults reach the federation, and a planted bug is caught.

use std::collections::BTreeSet;

use slipring_model::Bug;
use slipring_sim::internals::Report;
use slipring_sim::internals::federation::{
    clocks, global, run, run_dying_proposers, run_lost_notice, run_stranger,
};

fn kept(report: Report) -> Report {
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    report
}

#[test]
fn federation_seed_gives_the_same_trace_twice() {
    let [first, second] = [(); 2].map(|()| kept(run(1, None)));
    assert_eq!(first.trace, second.trace);
    assert_eq!(first.fingerprint, second.fingerprint);
}

#[test]
fn names_keep_one_owner_through_faults_and_changes() {
    let counts = (2..10).flat_map(|seed| kept(run(seed, None)).counts);
    let seen: BTreeSet<&str> = counts.filter(|(_, times)| *times > 0).map(|(name, _)| name).collect();
    let faults = ["nodes killed", "clusters killed", "clusters cut off", "joins", "removals", "rotations"];
    for name in faults.into_iter().chain([
        "names won",
        "names found stored",
        "names found reserved",
        "outcomes unknown",
    ]) {
        assert!(seen.contains(name), "no {name} in {seen:?}");
    }
}

#[test]
fn newcomer_learns_its_seat_after_a_kill_and_a_rotation() {
    kept(run(490, None));
}

#[test]
fn refused_newcomer_gets_no_seat_from_another_request() {
    // The newcomer stands still. One of its two requests fails to reach it, and the other one succeeds after the pause.
    kept(run(48, None));
}

#[test]
fn name_of_a_dead_proposer_ends_stored_or_free() {
    let report = kept(run_dying_proposers(0));
    for outcome in ["names that a dead proposer left free", "names stored for a dead proposer"] {
        assert!(report.counts.contains_key(outcome), "{report}");
    }
}

#[test]
fn fast_round_won_by_a_majority_gives_two_owners() {
    assert_eq!(kept(run_lost_notice(0, None)).counts.get("names won"), Some(&1));
    let mut verdicts =
        (0..4).filter_map(|seed| run_lost_notice(seed, Some(Bug("FastMajority"))).verdict.err());
    assert_eq!(verdicts.next().map(|violation| violation.checker), Some("one_owner"));
}

#[test]
fn decision_of_a_cluster_that_is_no_member_is_refused() {
    assert_eq!(kept(run_stranger(0)).counts.get("messages of strangers refused"), Some(&200));
}

#[test]
fn global_bucket_converges_and_is_purged() {
    for seed in 0..4 {
        let report = global::run(seed, None);
        assert!(report.verdict.is_ok(), "{report}");
    }
}

#[test]
fn tombstones_wait_for_a_cluster_that_is_cut_off() {
    let report = global::run_long_cut(0, None);
    assert!(report.verdict.is_ok(), "{report}");
}

#[test]
fn returning_cluster_stays_apart_until_it_is_filled_again() {
    let report = global::run_return(0);
    assert!(report.verdict.is_ok(), "{report}");
}

#[test]
fn wrong_clock_of_a_region_reaches_no_other_key_and_stops_no_purge() {
    // The wrong region leads the purge in the first run, and follows in the second.
    for seed in 0..2 {
        kept(clocks::run_fast_clock(seed, None));
        kept(clocks::run_slow_clock(seed));
    }
}

#[test]
fn spreading_the_fastest_clock_is_caught() {
    let report = clocks::run_fast_clock(1, Some(Bug("SpreadFastestClock")));
    assert_eq!(report.verdict.map_err(|violation| violation.checker), Err("own_clock"));
}

#[test]
fn region_that_was_away_for_a_month_catches_up() {
    kept(clocks::run_month_away(0));
}
