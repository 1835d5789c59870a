//! Runs on an audit log. The full run has further seeds.

use slipring_sim::internals::{Options, Report, logs};

fn kept(seed: u64, options: &Options) -> Report {
    let report = logs::run(seed, options);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    report
}

fn with_plan(json: &str) -> Options {
    Options { plan: Some(serde_json::from_str(json).expect("a plan")), hosts: Some(3), ..Options::default() }
}

#[test]
fn log_keeps_its_promises_under_faults() {
    let reports: Vec<Report> = (0..4).map(|seed| kept(seed, &Options::default())).collect();
    for name in
        ["entries promised", "entries with an unknown outcome", "proofs of consistency", "leaders elected"]
    {
        assert!(
            reports.iter().any(|report| report.counts.get(name).is_some_and(|count| *count > 0)),
            "no {name}"
        );
    }
    assert_eq!(
        reports.first().map(|report| report.fingerprint),
        Some(kept(0, &Options::default()).fingerprint)
    );
}

#[test]
fn log_gets_a_new_origin_after_a_forced_recovery() {
    let report = kept(442, &with_plan(include_str!("../../plans/recovered_has_missed_a_term.json")));
    assert_eq!(report.counts.get("new origins"), Some(&1), "{report}");
}

#[test]
fn damaged_leader_leaves_its_followers_their_records() {
    let report = kept(742, &with_plan(include_str!("../../plans/leader_with_damaged_log_and_records.json")));
    assert_eq!(report.counts.get("damaged logs"), Some(&1), "{report}");
}

#[test]
fn survivor_waits_for_no_voter_that_has_left() {
    let report = kept(892, &with_plan(include_str!("../../plans/voter_has_left_behind_a_cut.json")));
    assert_eq!(report.counts.get("majorities recovered"), Some(&1), "{report}");
}

#[test]
fn majority_is_recovered_beside_a_survivor_with_old_voters() {
    let report = kept(817, &Options::default());
    assert_eq!(report.counts.get("majorities recovered"), Some(&1), "{report}");
}
