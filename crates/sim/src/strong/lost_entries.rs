//! A leader is cut off while its lease lasts, so it executes commands on top of entries that will never be committed.
//!
//! Rules: no reply tells of those entries, and none of their records stays on its disk.

use std::time::Duration;

use futures::future::join;
use slipring_model::bucket::ReadMode;
use slipring_model::{Bug, Position};
use slipring_node::Internals;

use super::latency::{HOSTS, TIMEOUT_MS, connect, in_idle_cluster, is_follower};
use crate::guest::BUCKET;
use crate::journal::TICK_MS;
use crate::plan::Fault;
use crate::run::{converge_shards, records};
use crate::violation::Violation;
use crate::world::{Event, World};

/// The commands end in this time, and the other hosts elect a successor.
const CUT_MS: u64 = 15_000;

/// Runs a command through a host. Returns its reply, unless that is an error.
fn ask(world: &mut World, host: usize, line: String) -> Result<Option<Vec<String>>, Violation> {
    let mut client = connect(world, host);
    let asking = async move { client.ask_any(BUCKET, &Vec::from_iter(line.split(' '))).await?.ok() };
    Ok(world.run_task(host, TIMEOUT_MS, asking)?.flatten())
}

fn lose_entries(world: &mut World, bug: Option<Bug>) -> Result<(), Violation> {
    let leader = (0..HOSTS).find(|host| !is_follower(world, *host)).expect("a host leads");
    // A set with this many members needs pages.
    let members: Vec<String> = (0..2_000).map(|number| format!("member-{number}")).collect();
    ask(world, leader, format!("SADD set {}", members.join(" ")))?.expect("the cluster is whole");
    ask(world, leader, "GET key".to_owned())?.expect("the leader gets a lease");

    let _planted = bug.map(Bug::plant);
    world.schedule(0, Event::Begin(Fault::Isolate { host: leader, for_ms: CUT_MS }));
    world.run_for(2 * TICK_MS)?;
    let (mut first, mut second) = (connect(world, leader), connect(world, leader));
    let adding = async move { first.ask_any(BUCKET, &["SADD", "set", "lost"]).await };
    let adding_again = async move {
        tokio::time::sleep(Duration::from_millis(5 * TICK_MS)).await;
        second.ask_any(BUCKET, &["SADD", "set", "lost"]).await
    };
    let (_, again) = world.run_task(leader, TIMEOUT_MS, join(adding, adding_again))?.expect("both end");
    let follower = (leader + 1) % HOSTS;
    // Once the leader is back, the comparison of sums would repair it.
    let stored = |host: usize| {
        Internals::of(&world.node(host).expect("it runs")).checkpoint_tables(BUCKET).expect("the disk works");
        records(&world.hosts[host].disks.cells, BUCKET, Position::of_shard(0, 1))
    };
    if stored(leader)? != stored(follower)? {
        return Err(Violation::new("convergence", "the leader has stored uncommitted records".to_owned()));
    }
    world.run_for(CUT_MS)?;

    let is_member = ask(world, follower, "SISMEMBER set lost".to_owned())?.expect("the cluster is whole");
    if again == Some(Ok(vec!["0".to_owned()])) && is_member == ["0"] {
        return Err(Violation::new(
            "no_phantom",
            "SADD has found a member that was never committed".to_owned(),
        ));
    }
    converge_shards(world)
}

#[test]
fn entries_in_flight_stay_invisible_and_bugs_that_reveal_them_are_caught() {
    let cases = [
        (None, Ok(())),
        (Some(Bug("ReplyBeforeCommit")), Err("no_phantom")),
        (Some(Bug("StoreUncommittedPages")), Err("convergence")),
    ];
    for (bug, expected) in cases {
        let report = in_idle_cluster(0, ReadMode::Lease, |world| lose_entries(world, bug));
        assert_eq!(
            report.verdict.as_ref().map_err(|violation| violation.checker).copied(),
            expected,
            "{report}"
        );
    }
}
