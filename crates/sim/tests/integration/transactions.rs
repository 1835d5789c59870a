//! Transactions across shards under faults, and the planted bugs.

use slipring_model::Bug;
use slipring_sim::internals::transactions::{Shards, run};
use slipring_sim::internals::{Options, Plan};

/// `cargo xtask sim --transactions` runs more seeds.
#[test]
fn transactions_across_shards_are_strictly_serializable() {
    let reports = [0, 1, 2].map(|seed| run(seed, &Options::default(), Shards::Fixed, None));
    for report in &reports {
        assert_eq!(report.verdict, Ok(()), "{}", report.story());
        assert!(report.counts.get("transactions done").is_some_and(|count| *count > 30), "{report}");
    }
    assert!(reports.iter().any(|report| report.counts.contains_key("watched transactions")));
}

#[test]
fn bugs_of_the_commit_are_caught() {
    let plan =
        serde_json::from_str(include_str!("../../plans/leaders_die_with_slow_disks.json")).expect("a plan");
    let options = Options { plan: Some(plan), hosts: Some(3), ..Options::default() };
    for bug in [Bug("IgnoreLostLock"), Bug("CommitWithoutPrepare"), Bug("ElectionUnlocksPrepared")] {
        let mut verdicts = (0..12).map(|seed| run(seed, &options, Shards::Fixed, Some(bug)).verdict);
        let is_caught = verdicts
            .any(|verdict| verdict.is_err_and(|violation| ["cycles", "lists"].contains(&violation.checker)));
        assert!(is_caught, "{bug:?}");
    }
}

/// In this run, a node has lost the leader of an idle shard whose records are in the damaged table.
#[test]
fn damaged_table_is_rebuilt_although_a_shard_is_idle() {
    let report = run(461, &Options::default(), Shards::Fixed, None);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    assert!(report.counts.contains_key("damaged tables"), "{report}");
}

/// In this run, a transaction and an older request need the same damaged record. If they woke each other, it would never end.
#[test]
fn requests_for_a_damaged_record_wait_for_the_next_leader() {
    let report = run(1079, &Options::default(), Shards::Fixed, None);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    assert!(report.counts.contains_key("bits flipped"), "{report}");
}

/// `cargo xtask sim --transactions --shard-splits` runs more seeds.
#[test]
fn transactions_stay_serializable_while_shards_split() {
    for seed in 0..2 {
        let report = run(seed, &Options::default(), Shards::Auto, None);
        assert_eq!(report.verdict, Ok(()), "{}", report.story());
        assert!(report.counts.get("splits of shards").is_some_and(|count| *count >= 2), "{report}");
    }
}

#[test]
fn bucket_below_its_limit_evicts_nothing_through_splits_renamings_and_snapshots() {
    let options = Options { plan: Some(Plan::default()), ..Options::default() };
    let report = run(3, &options, Shards::Auto, None);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    for name in ["splits of shards", "large lists renamed", "snapshots", "counts watched"] {
        assert!(report.counts.get(name).is_some_and(|count| *count > 0), "{name}: {report}");
    }
    let catches = |seed| run(seed, &options, Shards::Auto, Some(Bug("CountMovedDataTwice"))).verdict.is_err();
    let seed =
        [17, 38, 10, 24, 31, 59].into_iter().find(|seed| catches(*seed)).expect("a seed catches the bug");
    assert_eq!(run(seed, &options, Shards::Auto, None).verdict, Ok(()), "seed {seed}");
}

/// A host returns with a log that is too short while a split is due. Soon after the split, another host loses its directory.
#[test]
fn split_waits_for_a_replica_that_lags() {
    let plan = serde_json::from_str(include_str!("../../plans/return_before_split.json")).expect("a plan");
    let report = run(2023, &Options { plan: Some(plan), ..Options::default() }, Shards::Auto, None);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    assert!(report.counts.get("splits of shards").is_some_and(|count| *count >= 2), "{report}");
}

#[test]
fn node_that_has_followed_a_returned_majority_refuses_the_recovery() {
    // The recovered host is killed before it reaches the others, so the lost hosts reach them first.
    let plan = serde_json::from_str(include_str!("../../plans/majority_returns_first.json")).expect("a plan");
    let report = run(184, &Options { plan: Some(plan), ..Options::default() }, Shards::Auto, None);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    assert_eq!(report.counts.get("recoveries refused after a majority returned"), Some(&1), "{report}");
}

#[test]
fn write_to_the_parent_after_a_split_is_caught() {
    let options = Options { plan: Some(Plan::default()), ..Options::default() };
    let mut verdicts =
        (0..12).map(|seed| run(seed, &options, Shards::Auto, Some(Bug("WriteToParent"))).verdict);
    assert!(
        verdicts
            .any(|verdict| verdict.is_err_and(|violation| ["cycles", "lists"].contains(&violation.checker)))
    );
}

#[test]
fn watches_go_on_through_splits_and_a_repeated_change_is_caught() {
    let options = Options { plan: Some(Plan::default()), ..Options::default() };
    let report = run(0, &options, Shards::Auto, None);
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    let count = |name| report.counts.get(name).copied().unwrap_or(0);
    assert!(count("splits of shards") > 0 && count("counts watched") > 100, "{report}");
    assert_eq!(count("watches that ended"), 0, "{report}");
    let mut verdicts = [0, 6, 12]
        .into_iter()
        .map(|seed| run(seed, &options, Shards::Auto, Some(Bug("HalvesRepeatParent"))).verdict);
    assert!(verdicts.any(|verdict| verdict.is_err_and(|violation| violation.checker == "no_broken_answer")));
}
