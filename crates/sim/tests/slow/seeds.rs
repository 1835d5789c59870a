//! Whole runs: seeds must keep every promise, repeat exactly, and catch flaws.

use std::collections::BTreeMap;
use std::ops::Range;

use slipring_sim::internals::{Bug, Crash, Fault, HUNTS, Options, Plan, RotationStep, Victims, run, run_all};

/// The seeds asked for in the environment as `from..to`, or a handful.
fn seeds() -> Range<u64> {
    let asked = std::env::var("SLIPRING_SEEDS").ok();
    let range = asked.as_deref().and_then(|text| text.split_once(".."));
    range.and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?)).unwrap_or(0..16)
}

#[test]
fn seeds_keep_every_promise() {
    let seeds = seeds();
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let mut failed = Vec::new();
    run_all(seeds.clone(), 2, &Options::default(), |report| {
        if report.verdict.is_err() {
            eprintln!("{}\n{report}\nplan: {:?}", report.trace.join("\n"), report.plan);
            failed.push(report.seed);
        }
        for (name, times) in report.counts {
            *counts.entry(name).or_default() += times;
        }
    });
    println!("seeds {seeds:?}: {counts:?}");
    assert_eq!(failed, Vec::<u64>::new(), "seeds that broke a promise");
    if seeds.end - seeds.start >= 16 {
        let faults = ["process deaths", "power losses", "records lost", "ways cut", "slow ways", "pauses"];
        let effects = ["frames lost", "disconnects", "refusals", "outcomes unknown", "operations answered"];
        let repairs = ["read repairs", "hints delivered", "keys exchanged"];
        for name in faults.into_iter().chain(effects).chain(repairs) {
            assert!(counts.get(name).is_some_and(|times| *times > 0), "no {name} in {counts:?}");
        }
    }
}

#[test]
fn seed_gives_the_same_trace_twice() {
    for seed in 0..20 {
        let (first, second) = (run(seed, &Options::default()), run(seed, &Options::default()));
        let difference = first.trace.iter().zip(&second.trace).find(|(left, right)| left != right);
        assert_eq!(difference, None, "seed {seed}");
        assert_eq!(first.trace.len(), second.trace.len(), "seed {seed}");
        assert_eq!(first.fingerprint, second.fingerprint, "seed {seed}: frames differ");
        assert_ne!(first.fingerprint, run(seed + 100, &Options::default()).fingerprint);
    }
}

#[test]
fn real_disk_engine_gives_the_same_trace_as_its_model() {
    for seed in 0..4 {
        let [model, real] =
            [false, true].map(|has| run(seed, &Options { has_files: Some(has), ..Options::default() }));
        assert_eq!(real.verdict, Ok(()), "seed {seed}");
        assert_eq!(model.fingerprint, real.fingerprint, "seed {seed}: frames differ");
    }
}

#[test]
fn replicas_that_acknowledge_without_storing_are_caught() {
    // The first replica of each key has coordinated every write, so the flaw shows only when that one dies.
    let death = Fault::Kill { host: 0, down_ms: 2_000, loses_power: false };
    let plan = Some(Plan { faults: vec![(4_000, death)] });
    let options = Options { plan, ..Options::default() };
    assert_eq!(run(1, &options).verdict, Ok(()), "honest replicas survive the same death");
    let options = Options { mutant: Some(Bug("AckBeforeStored")), ..options };
    let caught = run(1, &options).verdict.expect_err("the flaw");
    assert!(["no_lost_write", "counters"].contains(&caught.checker), "{caught}");
}

#[test]
fn disks_that_do_not_sync_are_caught() {
    let blackout = Fault::KillAll { down_ms: 500, loses_power: true };
    let plan = Some(Plan { faults: vec![(4_000, blackout)] });
    let options = Options { plan, ..Options::default() };
    assert_eq!(run(1, &options).verdict, Ok(()), "honest disks survive the same blackout");
    let caught = run(1, &Options { mutant: Some(Bug("SyncNothing")), ..options });
    let caught = caught.verdict.expect_err("the flaw");
    assert!(["no_lost_write", "counters"].contains(&caught.checker), "{caught}");
}

#[test]
fn host_that_slept_for_an_hour_breaks_no_promise() {
    // It wakes as a replica of partitions that have moved away, and with requests that are an hour old.
    let plan = serde_json::from_str(include_str!("../../plans/sleeper.json")).expect("a plan");
    let report = run(1, &Options { plan: Some(plan), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
    let times = |name| report.counts.get(name).copied().unwrap_or(0);
    assert!(times("sleeps for hours") == 1 && times("joins") == 1 && times("roles changed") == 2, "{report}");
}

#[test]
fn promises_are_kept_while_partitions_are_split() {
    let plan: Plan = serde_json::from_str(include_str!("../../plans/splits.json")).expect("a plan");
    for seed in 0..4 {
        let report = run(seed, &Options { plan: Some(plan.clone()), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
        let times = |name| report.counts.get(name).copied().unwrap_or(0);
        assert!(times("splits") == 2 && times("joins") == 1 && times("process deaths") >= 2, "{report}");
    }
}

#[test]
fn promises_are_kept_while_buckets_are_cleared() {
    let plan: Plan = serde_json::from_str(include_str!("../../plans/clears.json")).expect("a plan");
    for seed in 0..4 {
        let report = run(seed, &Options { plan: Some(plan.clone()), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
        let times = |name| report.counts.get(name).copied().unwrap_or(0);
        assert!(times("clearings") == 4 && times("buckets cleared") >= 2, "{report}");
    }
}

#[test]
fn promises_are_kept_for_pipelines() {
    let plans = [
        include_str!("../../plans/pipelines.json"),
        include_str!("../../plans/pipelines_while_disks_fail.json"),
        include_str!("../../plans/wrong_clocks.json"),
        include_str!("../../plans/splits.json"),
        include_str!("../../plans/disks_fill.json"),
    ];
    for (plan, seed) in plans.into_iter().cycle().zip(0..10) {
        let mut plan: Plan = serde_json::from_str(plan).expect("a plan");
        plan.faults.insert(0, (0, Fault::Pipeline));
        let report = run(seed, &Options { plan: Some(plan), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
        assert!(report.counts.get("pipelines").is_some_and(|count| *count > 10), "{report}");
    }
}

#[test]
fn increments_in_transactions_happen_once() {
    let plan: Plan = serde_json::from_str(include_str!("../../plans/transactions.json")).expect("a plan");
    for seed in 0..4 {
        let report = run(seed, &Options { plan: Some(plan.clone()), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
        assert!(report.counts.get("transactions").is_some_and(|count| *count > 10), "{report}");
    }
}

#[test]
fn host_that_slept_through_two_splits_breaks_no_promise() {
    // It wakes with requests and copies of partitions that have become four each, some of them on other hosts.
    let plan = serde_json::from_str(include_str!("../../plans/sleeps_through_splits.json")).expect("a plan");
    let report = run(1, &Options { plan: Some(plan), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
    let times = |name| report.counts.get(name).copied().unwrap_or(0);
    assert!(times("sleeps for hours") == 1 && times("splits") == 2, "{report}");
}

#[test]
fn promises_are_kept_while_copies_come_and_go() {
    let plan: Plan = serde_json::from_str(include_str!("../../plans/copies.json")).expect("a plan");
    for (hosts, seed) in [(5, 1), (5, 2), (3, 3)] {
        let report =
            run(seed, &Options { plan: Some(plan.clone()), hosts: Some(hosts), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
        assert_eq!(report.counts.get("copies changed"), Some(&8), "{report}");
    }
}

#[test]
fn host_removes_copies_that_ended_while_it_was_down() {
    let plan =
        serde_json::from_str(include_str!("../../plans/copies_while_one_is_away.json")).expect("a plan");
    for seed in 0..3 {
        let report = run(seed, &Options { plan: Some(Plan::clone(&plan)), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
    }
}

#[test]
fn member_never_restarts_with_an_older_layout() {
    // Found by seed 972: it went back to the layout of the founding, which had fewer buckets.
    let plan = serde_json::from_str(include_str!("../../plans/dies_after_joining.json")).expect("a plan");
    let report = run(972, &Options { plan: Some(plan), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
}

#[test]
fn copy_that_returns_and_leaves_during_its_removal_is_removed() {
    // Found by seed 936: a node noted a copy as removed that it had received again during the removal.
    let plan = serde_json::from_str(include_str!("../../plans/given_back_while_wiped.json")).expect("a plan");
    let report = run(936, &Options { plan: Some(plan), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
}

#[test]
fn node_with_wrong_clock_behind_slow_way_ends_no_value_early() {
    // Found by seed 437: half the way from another clock was more than the time that was left.
    let plan =
        serde_json::from_str(include_str!("../../plans/clock_jumps_behind_a_slow_way.json")).expect("a plan");
    let report = run(437, &Options { plan: Some(plan), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
}

#[test]
fn member_follows_recovered_node_that_it_did_not_know() {
    // Found by seed 413: the recovered node had joined while this one was away, so its layout knew no such member.
    let plan =
        serde_json::from_str(include_str!("../../plans/recovered_after_joining.json")).expect("a plan");
    let report = run(413, &Options { plan: Some(plan), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
}

#[test]
fn node_that_recovered_layout_lacks_learns_of_that() {
    // Found by seed 1266: the node never votes, so it sent nothing to the layout group, and waited without end.
    let json = include_str!("../../plans/joined_while_recovered_was_away.json");
    let report =
        run(1266, &Options { plan: serde_json::from_str(json).expect("a plan"), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
    assert_eq!(report.counts.get("hosts forgotten"), Some(&1), "it begins again as a new node: {report}");
}

#[test]
fn messages_of_strangers_have_no_effect() {
    let counts = kept(include_str!("../../plans/strangers.json"), 3, 0..4);
    assert!(counts.get("messages of strangers").is_some_and(|times| *times > 1_000), "{counts:?}");
}

#[test]
fn nodes_that_trust_strangers_are_caught() {
    let hunt = HUNTS.iter().find(|hunt| hunt.mutant == Bug("TrustUnaskedReply")).expect("it is hunted");
    let caught = hunt.run().and_then(|report| report.verdict.err()).expect("the flaw");
    println!("{caught}");
}

#[test]
fn relocated_hosts_find_each_other() {
    let counts = kept(include_str!("../../plans/all_relocated.json"), 3, 0..3);
    assert_eq!(counts.get("hosts relocated"), Some(&12), "{counts:?}");
}

#[test]
fn rotation_survives_crashes_at_every_step() {
    let steps = [RotationStep::Prepared, RotationStep::Signing, RotationStep::Finished];
    // A single node stays down until the others have finished.
    let deaths = [(Victims::Leader, 4_000), (Victims::Follower, 4_000), (Victims::All, 500)];
    let crashes =
        steps.into_iter().flat_map(|step| deaths.map(|(victims, down_ms)| Crash { step, victims, down_ms }));
    for (seed, crash) in (seeds().start..).zip(crashes) {
        let plan = Plan { faults: vec![(300, Fault::Rotate { crash: Some(crash) })] };
        let report = run(seed, &Options { plan: Some(plan), storm_ms: 6_000, ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{crash:?}: {report}");
        for name in ["authorities replaced", "deaths during a rotation", "certificates refused"] {
            assert!(report.counts.contains_key(name), "{crash:?}: no {name}: {report}");
        }
    }
}

#[test]
fn rotations_keep_every_promise_under_other_faults() {
    for seed in seeds().step_by(4) {
        let mut plan = Plan::draw(seed, 3, 8_000);
        // A rotation ends the token with which these hosts would join.
        plan.faults.retain(|(_, fault)| !matches!(fault, Fault::Join { .. } | Fault::LoseDirectory { .. }));
        plan.faults.extend([1_000, 3_500, 6_000].map(|at_ms| (at_ms, Fault::Rotate { crash: None })));
        let report = run(seed, &Options { plan: Some(plan), hosts: Some(3), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
    }
}

#[test]
fn rotation_that_one_host_misses_repeats_exactly() {
    let plan =
        serde_json::from_str(include_str!("../../plans/rotation_while_one_is_away.json")).expect("a plan");
    let options = Options { plan: Some(plan), ..Options::default() };
    let (first, second) = (run(0, &options), run(0, &options));
    assert_eq!(first.verdict, Ok(()), "{first}");
    assert_eq!(first.fingerprint, second.fingerprint);
}

#[test]
fn member_that_reaches_only_followers_learns_the_authority() {
    let counts = kept(include_str!("../../plans/rotation_behind_a_cut.json"), 3, 0..1);
    assert_eq!(counts.get("authorities replaced"), Some(&1), "{counts:?}");
}

/// Runs a plan on a few seeds, which must keep every promise. Returns the sum of their counts.
fn kept(plan: &str, hosts: usize, seeds: Range<u64>) -> BTreeMap<&'static str, u64> {
    let plan: Plan = serde_json::from_str(plan).expect("a plan");
    let mut counts: BTreeMap<&'static str, u64> = BTreeMap::new();
    for seed in seeds {
        let report =
            run(seed, &Options { plan: Some(plan.clone()), hosts: Some(hosts), ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{report}");
        for (name, times) in report.counts {
            *counts.entry(name).or_default() += times;
        }
    }
    counts
}

#[test]
fn loss_of_most_voters_loses_no_write_that_has_a_copy_left() {
    // The lost hosts come back with their disks, and learn that they are members no longer.
    let counts = kept(include_str!("../../plans/voters_come_back.json"), 3, 0..3);
    for name in ["majorities lost", "majorities recovered without a loss", "majorities back"] {
        assert_eq!(counts.get(name), Some(&3), "{name} in {counts:?}");
    }
    assert!(counts.get("hosts kept out").is_some_and(|times| *times >= 6), "{counts:?}");
}

#[test]
fn lost_voters_are_given_up_if_the_others_can_decide() {
    // Found by seed 269: a voter had not finished its start, so one voter fewer was lost than most of them.
    kept(include_str!("../../plans/voter_still_starting.json"), 5, 269..270);
}

#[test]
fn unsynced_data_stays_excused_after_its_host_is_lost() {
    // Found by seed 16: the rules forgot the first loss for the second one.
    let fail = Fault::FailDisk { host: 1, down_ms: 240 };
    let plan = Plan { faults: vec![(1389, fail), (4282, Fault::LoseMajority { back_ms: None })] };
    let report = run(16, &Options { plan: Some(plan), ..Options::default() });
    assert_eq!(report.verdict, Ok(()), "{report}");
    assert!(report.counts.get("records lost").is_some_and(|records| *records > 0), "{report}");
}

#[test]
fn lost_voters_with_a_leader_of_their_own_are_kept_out() {
    // They come back while the others stand still, and elect a leader.
    let counts = kept(include_str!("../../plans/voters_elect_first.json"), 3, 0..3);
    assert!(counts.get("hosts kept out").is_some_and(|times| *times >= 6), "{counts:?}");
}

#[test]
fn data_is_served_without_a_majority_of_voters() {
    let plan = r#"{ "faults": [[7900, { "LoseMajority": { "back_ms": null } }]] }"#;
    for hosts in [4, 5] {
        let counts = kept(plan, hosts, 0..2);
        assert!(counts.get("writes without a majority").is_some_and(|times| *times > 0), "{counts:?}");
        assert_eq!(counts.get("majorities recovered"), Some(&2), "{counts:?}");
    }
}

#[test]
fn node_recovers_from_the_loss_of_the_only_voter() {
    let plan = r#"{ "faults": [
        [1000, { "Leave": { "host": 2 } }], [5000, { "LoseDirectory": { "host": 0, "down_ms": 500 } }]
    ] }"#;
    let counts = kept(plan, 3, 0..3);
    assert_eq!(counts.get("majorities recovered"), Some(&3), "{counts:?}");
}

#[test]
fn drained_node_is_recovered_if_no_other_is_left() {
    // Found by seed 303: no node could take the data of the lost nodes over, so they could not be given up.
    let plan = r#"{ "faults": [
        [4534, { "LoseMajority": { "back_ms": null } }], [5370, { "Drain": { "host": 0, "for_ms": 1426 } }]
    ] }"#;
    kept(plan, 3, 303..304);
}

#[test]
fn peers_learn_of_room_that_returned_during_a_cut() {
    // In both seeds, the first report that a full disk has room again is lost.
    for seed in [1068, 1181] {
        let report = run(seed, &Options::default());
        assert_eq!(report.verdict, Ok(()), "{report}");
    }
}

#[test]
fn table_is_rebuilt_after_the_other_replicas_return() {
    // In both seeds, the first attempts fail because a replica is down, and the damage outlasts the storm.
    for seed in [1478, 1891] {
        let report = run(seed, &Options::default());
        assert_eq!(report.verdict, Ok(()), "{report}");
    }
}

#[test]
fn plan_leaves_a_second_copy_for_a_damaged_table() {
    // In this seed, one of three hosts leaves and another one is drained. A damaged only copy could never move.
    let report = run(1441, &Options::default());
    assert_eq!(report.verdict, Ok(()), "{report}");
    assert_eq!(report.counts.get("hosts that left"), Some(&1), "{report}");
}
