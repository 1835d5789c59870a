//! Serving and healing while machines come and go, and the planted bugs.
//!
//! The seed modulo 8 selects the first episode. `cargo xtask sim --availability` runs more seeds.

use slipring_model::Bug;
use slipring_sim::availability::run;

#[test]
fn cluster_serves_and_heals_without_an_operator() {
    let episodes = [
        "hosts that left",
        "allowed stops",
        "network partitions",
        "flapping hosts",
        "deaths within a join",
        "copies started",
        "machines replaced",
        "departures",
    ];
    for (seed, episode) in (0..).zip(episodes) {
        let report = run(seed, None);
        assert!(report.verdict.is_ok(), "{report}");
        assert!(report.counts.contains_key(episode), "no {episode}: {report}");
    }
}

fn assert_caught(bug: Bug, seed: u64, checker: &str, words: &str) {
    let report = run(seed, Some(bug));
    let found = report.verdict.as_ref().err();
    assert!(found.is_some_and(|found| found.checker == checker && found.story.contains(words)), "{report}");
}

#[test]
fn stop_before_a_replica_has_caught_up_is_caught() {
    assert_caught(Bug::CatchUpByEntries, 1, "allowed_stop", "has applied only");
}

#[test]
fn dead_newcomer_that_stays_a_member_is_caught() {
    assert_caught(Bug::ReplaceOnlyAtRest, 4, "progress", "stays a member");
}

#[test]
fn copy_that_takes_the_id_is_caught() {
    assert_caught(Bug::CopyTakesId, 5, "original", "stopped by itself");
}

#[test]
fn move_that_waits_for_the_dead_is_caught() {
    assert_caught(Bug::MovesWaitForTheDead, 7, "progress", "needs no host that is down");
}

#[test]
fn vote_that_stays_with_the_dead_is_caught() {
    assert_caught(Bug::VotesStayWithTheDead, 7, "progress", "is down and votes");
}
