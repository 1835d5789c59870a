//! Coordinators: a peer that answers late, or has a failing disk, coordinates no requests. Gossip does not help here, because a
//! third host reports to each of the two that the other one is alive.

use slipring_sim::internals::{Fault, Options, Plan, run};

const STORM_MS: u64 = 8_000;

/// Between hosts 0 and 1 everything takes longer than requests last, while their connection stands.
fn slow_pair() -> Plan {
    let slow = |from, to| (1, Fault::Slow { from, to, by_ms: 1_500, for_ms: STORM_MS });
    Plan { faults: vec![slow(0, 1), slow(1, 0)] }
}

/// One fault, from the first millisecond on.
fn always(fault: Fault) -> Plan {
    Plan { faults: vec![(1, fault)] }
}

/// How many operations had an unknown outcome, and how many were answered.
fn outcomes(plan: &Plan) -> (u64, u64) {
    let (mut unknown, mut answered) = (0, 0);
    for seed in 0..12 {
        let plan = Some(plan.clone());
        let report = run(seed, &Options { hosts: Some(3), storm_ms: STORM_MS, plan, ..Options::default() });
        assert_eq!(report.verdict, Ok(()), "{}", report.story());
        let count = |name| report.counts.get(name).copied().unwrap_or(0);
        unknown += count("outcomes unknown");
        answered += count("operations answered");
    }
    (unknown, answered)
}

#[test]
fn requests_avoid_a_peer_that_answers_late() {
    let (unknown, answered) = outcomes(&slow_pair());
    // If late peers coordinate, one outcome in 29 is unknown. Most of the others are of keys with a single copy.
    assert!(unknown * 40 < answered, "{unknown} outcomes unknown, {answered} operations answered");
}

#[test]
fn slow_disk_does_not_slow_other_hosts_down() {
    let slow = always(Fault::SlowDisk { host: 0, by_ms: 1_500, for_ms: STORM_MS });
    let ((unknown, answered), (_, without)) = (outcomes(&slow), outcomes(&Plan { faults: vec![] }));
    assert!(unknown * 1_000 < answered, "{unknown} outcomes unknown, {answered} operations answered");
    assert!(answered * 10 > without * 9, "{answered} operations answered, {without} with a good disk");
}

#[test]
fn requests_avoid_a_host_with_a_failing_disk() {
    let down_ms = STORM_MS;
    for fault in [Fault::FailDisk { host: 0, down_ms }, Fault::FillDisk { host: 0, down_ms }] {
        let (unknown, answered) = outcomes(&always(fault));
        assert!(unknown * 100 < answered, "{fault:?}: {unknown} unknown, {answered} operations answered");
    }
}
