//! Alarms and outboxes take effect once through faults and splits, and the rules notice if they do not.

use slipring_sim::internals::alarms::run;
use slipring_sim::internals::{Bug, Options};

/// Short runs in which the leader of the first shard dies again and again.
fn with_dying_leaders(mutant: Option<Bug>) -> Options {
    let plan =
        serde_json::from_str(include_str!("../../plans/leaders_die_with_slow_disks.json")).expect("a plan");
    Options { plan: Some(plan), hosts: Some(3), storm_ms: 4_000, mutant, ..Options::default() }
}

#[test]
fn each_alarm_and_message_takes_effect_once_while_shards_split() {
    let report = run(0, &Options::default());
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    for name in ["splits of shards", "alarms checked", "messages checked"] {
        assert!(report.counts.get(name).is_some_and(|count| *count > 0), "{report}");
    }
}

#[test]
fn repeated_alarm_and_lost_message_are_caught() {
    let report = run(0, &with_dying_leaders(None));
    assert_eq!(report.verdict, Ok(()), "{}", report.story());
    for (bug, checker) in [(Bug("KeepAlarm"), "alarms"), (Bug("ForgetBeforeDelivery"), "outbox")] {
        let verdict = run(0, &with_dying_leaders(Some(bug))).verdict;
        assert_eq!(verdict.map_err(|violation| violation.checker), Err(checker), "{bug:?}");
    }
}
