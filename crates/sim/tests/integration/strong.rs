//! Runs on a strong bucket: they repeat exactly, their faults reach the shards, and the bugs that they found stay fixed.

use std::collections::BTreeMap;

use slipring_sim::internals::{Options, Report, run_strong};

fn kept(seed: u64, options: &Options) -> Report {
    let report = run_strong(seed, options);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    report
}

fn with_plan(json: &str, hosts: usize) -> Options {
    let plan = Some(serde_json::from_str(json).expect("a plan"));
    Options { plan, hosts: Some(hosts), ..Options::default() }
}

#[test]
fn strong_seed_gives_the_same_trace_twice() {
    let [first, second] = [(); 2].map(|()| kept(1, &Options::default()));
    assert_eq!(first.trace, second.trace);
    assert_eq!(first.fingerprint, second.fingerprint);
}

#[test]
fn faults_reach_leaders_logs_and_watchers() {
    let plans = [
        include_str!("../../plans/leaders_die_with_slow_disks.json"),
        include_str!("../../plans/lost_log.json"),
    ];
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, times) in plans.into_iter().flat_map(|plan| kept(1, &with_plan(plan, 3)).counts) {
        *counts.entry(name).or_default() += times;
    }
    let effects = ["writes repeated", "repeated writes that had run", "logs lost", "pages fetched"];
    let work = ["transfers", "conflicts of transfers", "transactions over two shards", "changes watched"];
    for name in
        effects.into_iter().chain(work).chain(["watchers that fell out of the log", "keys linearizable"])
    {
        assert!(counts.contains_key(name), "no {name} in {counts:?}");
    }
    assert!(counts.get("leaders elected").is_some_and(|count| *count > 8), "{counts:?}");
    assert_eq!(counts.get("keys undecided"), None);
}

#[test]
fn leaders_with_leases_serve_no_stale_read_once_they_are_cut_off_or_frozen() {
    for plan in [include_str!("../../plans/isolations.json"), include_str!("../../plans/frozen_leaders.json")]
    {
        // The bucket of this seed has leases.
        let report = kept(2, &with_plan(plan, 3));
        assert!(report.counts.get("leaders elected").is_some_and(|count| *count > 4), "{report}");
    }
}

#[test]
fn survivor_with_an_old_term_is_followed() {
    let report = kept(11, &with_plan(include_str!("../../plans/stale_replica_is_left.json"), 5));
    assert_eq!(report.counts.get("directories lost"), Some(&2));
}

#[test]
fn heir_that_loses_its_power_serves_again() {
    let report = kept(108, &with_plan(include_str!("../../plans/heir_loses_power.json"), 2));
    assert_eq!((report.counts.get("logs lost"), report.counts.get("power losses")), (Some(&1), Some(&1)));
}

#[test]
fn damaged_leader_waits_for_a_successor() {
    let report = kept(351, &with_plan(include_str!("../../plans/damaged_leader_is_alone.json"), 3));
    assert!(report.counts.contains_key("pages fetched"), "{report}");
}

#[test]
fn recovery_continues_after_the_terms_of_lost_voters() {
    let report = kept(442, &with_plan(include_str!("../../plans/recovered_has_missed_a_term.json"), 3));
    assert_eq!(report.counts.get("majorities recovered"), Some(&1));
}

#[test]
fn disk_fails_before_it_stores_the_commit_index() {
    for seed in [484, 861] {
        assert!(kept(seed, &Options::default()).counts.contains_key("disk failures"));
    }
}
