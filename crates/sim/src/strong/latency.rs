//! Latency bounds of a strong bucket on the simulated clock: failover, requests between zones, and the wake-up of a blocked client.
//!
//! A message takes at most one tick here, unless a test adds the delay between zones.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slipring_model::bucket::ReadMode;

use super::clients::Clients;
use crate::guest::BUCKET;
use crate::journal::TICK_MS;
use crate::plan::{Fault, Harm, Plan};
use crate::report::Report;
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Event, Size, World};

pub(super) const HOSTS: usize = 3;
const SEEDS: Range<u64> = 0..8;
/// The time in which a new shard elects its leader and makes all replicas voters.
const SETTLING_MS: u64 = 5_000;
/// The timeout of a client's task. A stopped leader stays down for as long.
pub(super) const TIMEOUT_MS: u64 = 20_000;
/// A client writes for this long, and the leader stops near the start of that time.
const WRITING_MS: u64 = 4_000;
const ZONE_ROUND_TRIP_MS: u64 = 20;
/// The most that the ticks of the simulation add to a round trip.
const ROUND_TRIP_SLACK_MS: u64 = 2 * TICK_MS;
const ZONE_SYNC_MS: u64 = 10;
const CLIENTS: u64 = 20;

/// Runs a scenario for each seed, in an idle cluster with one shard.
fn for_each_seed(scenario: impl Fn(&mut World) -> Result<(), Violation>) {
    for_seeds(SEEDS, ReadMode::Quorum, scenario);
}

fn for_seeds(seeds: Range<u64>, reads: ReadMode, scenario: impl Fn(&mut World) -> Result<(), Violation>) {
    for seed in seeds {
        let report = in_idle_cluster(seed, reads, &scenario);
        assert!(report.verdict.is_ok(), "{report}");
    }
}

pub(super) fn in_idle_cluster(
    seed: u64,
    reads: ReadMode,
    scenario: impl Fn(&mut World) -> Result<(), Violation>,
) -> Report {
    let mut clients = Clients::new(0);
    clients.reads = reads;
    let size = Size { founders: HOSTS, hosts: HOSTS };
    let world = World::new(seed, size, Some(Arc::new(clients)));
    assert_eq!(world.shard_count(), Some(1));
    world.network.limit_delay(TICK_MS);
    run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        world.run_for(SETTLING_MS)?;
        scenario(world)
    })
}

pub(super) fn connect(world: &World, host: usize) -> Redis {
    let node = world.node(host).expect("the host is up");
    Redis::new(node, format!("client-{host}"), Arc::clone(&world.workload))
}

pub(super) fn is_follower(world: &World, host: usize) -> bool {
    let node = world.node(host).expect("the host is up");
    node.shards().iter().any(|shard| shard.leader.is_some_and(|leader| leader != node.id()))
}

/// Writes through a follower while the leader stops. Returns the longest time without an acknowledgement.
fn longest_pause_ms(world: &mut World, harm: Harm) -> Result<u64, Violation> {
    let mut followers = (0..HOSTS).filter(|host| is_follower(world, *host));
    let follower = followers.nth(world.seed as usize % 2).expect("two hosts follow");
    let mut client = connect(world, follower);
    let journal = Arc::clone(&world.journal);
    let writing = async move {
        let mut acked_ms = journal.now_ms();
        let end_ms = acked_ms + WRITING_MS;
        let mut longest_ms = 0;
        while acked_ms < end_ms {
            // With leases, this binds the followers to their leader.
            client.ask_any(BUCKET, &["GET", "counter"]).await;
            if let Some(Ok(_)) = client.ask_any(BUCKET, &["INCR", "counter"]).await {
                longest_ms = longest_ms.max(journal.now_ms() - acked_ms);
                acked_ms = journal.now_ms();
            }
            tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        }
        longest_ms
    };
    // Each seed stops the leader at another point between two heartbeats.
    let stop_in_ms = 200 + world.seed * 14;
    world.schedule(stop_in_ms, Event::Begin(Fault::OnLeader { shard: 0, harm, for_ms: TIMEOUT_MS }));
    let longest_ms = world.run_task(follower, TIMEOUT_MS, writing)?.expect("writes resume");
    assert_eq!((0..HOSTS).filter_map(|host| world.node(host)).count(), HOSTS - 1, "the leader is down");
    Ok(longest_ms)
}

/// Puts each host into a zone of its own, on a network disk.
fn spread_over_zones(world: &mut World) {
    let for_ms = 100 * TIMEOUT_MS;
    for from in 0..HOSTS {
        world.schedule(0, Event::Begin(Fault::SlowDisk { host: from, by_ms: ZONE_SYNC_MS, for_ms }));
        for to in (0..HOSTS).filter(|to| *to != from) {
            world.schedule(0, Event::Begin(Fault::Slow { from, to, by_ms: ZONE_ROUND_TRIP_MS / 2, for_ms }));
        }
    }
}

/// The sorted times of some pipelines in a row, while many clients of a leader or of a follower repeat them.
///
/// Commas separate the commands of a pipeline, and `KEY` becomes the client's own key.
fn times_ms(world: &mut World, via_follower: bool, pipelines: &[&str]) -> Result<Vec<u64>, Violation> {
    let host = (0..HOSTS).find(|host| is_follower(world, *host) == via_follower).expect("both roles exist");
    let clients = (0..CLIENTS).map(|number| {
        let mut client = connect(world, host);
        let journal = Arc::clone(&world.journal);
        let pipelines: Vec<_> =
            pipelines.iter().map(|text| text.replace("KEY", &number.to_string())).collect();
        async move {
            let mut times = Vec::new();
            for turn in 0..12 {
                tokio::time::sleep(Duration::from_millis((number * 7 + turn * 3) % 30)).await;
                let began_ms = journal.now_ms();
                for pipeline in &pipelines {
                    let commands: Vec<Vec<&str>> = pipeline
                        .split_terminator(',')
                        .map(|line| line.split_whitespace().collect())
                        .collect();
                    let replies = client.ask_all(BUCKET, &commands).await;
                    assert!(
                        replies.len() == commands.len() && replies.iter().all(Result::is_ok),
                        "{replies:?}"
                    );
                }
                // The first reads obtain the lease.
                if turn >= 3 {
                    times.push(journal.now_ms() - began_ms);
                }
            }
            times
        }
    });
    let running = join_all(clients);
    let mut times = world.run_task(host, TIMEOUT_MS, running)?.expect("all commands are answered").concat();
    times.sort_unstable();
    Ok(times)
}

fn assert_round_trips_of_reads(reads: ReadMode, round_trips: u64) {
    for_seeds(0..2, reads, |world| {
        spread_over_zones(world);
        for command in ["GET key", "RPOP empty", "SCAN 0"] {
            for via_follower in [false, true] {
                let took_ms = times_ms(world, via_follower, &[command])?.pop().expect("there are clients");
                let round_trips = round_trips + u64::from(via_follower);
                let least_ms = round_trips * ZONE_ROUND_TRIP_MS;
                let most_ms = least_ms + round_trips * ROUND_TRIP_SLACK_MS + TICK_MS;
                assert!(
                    (least_ms..=most_ms).contains(&took_ms),
                    "{command} took {took_ms} ms, not {least_ms}"
                );
            }
        }
        Ok(())
    });
}

#[test]
fn read_takes_one_round_trip_while_others_are_under_way() {
    assert_round_trips_of_reads(ReadMode::Quorum, 1);
}

#[test]
fn read_under_a_lease_takes_no_round_trip() {
    assert_round_trips_of_reads(ReadMode::Lease, 0);
}

#[test]
fn pipeline_takes_one_commit_while_others_are_under_way() {
    let transactions = "MULTI, INCR nKEY, EXPIRE nKEY 99, EXEC,".repeat(5);
    let with_messages = "SET KEY 1, GET KEY, HSET hKEY f 1, EXPIRE hKEY 99, PUBLISH c 1,".repeat(4);
    let rows: [(&[&str], u64); 4] = [
        (&["SET KEY 1"], 42),
        (&[&transactions], 42),
        (&[&with_messages], 65),
        (&["WATCH KEY", "GET KEY", "MULTI, SET KEY 2, EXEC"], 46),
    ];
    for_seeds(0..1, ReadMode::Lease, |world| {
        spread_over_zones(world);
        for (pipelines, leader_ms) in rows {
            for via_follower in [false, true] {
                let times = times_ms(world, via_follower, pipelines)?;
                let median_ms = times[times.len() / 2];
                let forwarded = u64::from(via_follower) * pipelines.len() as u64;
                let most_ms = leader_ms + forwarded * (ZONE_ROUND_TRIP_MS + ROUND_TRIP_SLACK_MS);
                println!("{pipelines:?}, via a follower: {via_follower}: {median_ms} ms");
                assert!(
                    (ZONE_ROUND_TRIP_MS + ZONE_SYNC_MS..=most_ms).contains(&median_ms),
                    "{pipelines:?} took {median_ms} ms, not {most_ms}"
                );
            }
        }
        Ok(())
    });
}

fn assert_failover_within(reads: ReadMode, harm: Harm, limit_ms: u64) {
    for_seeds(SEEDS, reads, |world| {
        let pause_ms = longest_pause_ms(world, harm)?;
        println!("{harm:?}, seed {}: writes pause for {pause_ms} ms", world.seed);
        assert!(pause_ms <= limit_ms, "writes paused for {pause_ms} ms");
        Ok(())
    });
}

#[test]
fn writes_resume_within_200_ms_after_the_leader_shuts_down() {
    assert_failover_within(ReadMode::Quorum, Harm::Stop, 200);
    assert_failover_within(ReadMode::Lease, Harm::Stop, 200);
}

#[test]
fn writes_resume_within_2_s_after_the_leader_is_killed() {
    assert_failover_within(ReadMode::Quorum, Harm::Kill, 2_000);
}

#[test]
fn promises_delay_the_election_after_a_kill_by_less_than_a_second() {
    assert_failover_within(ReadMode::Lease, Harm::Kill, 1_000);
}

#[test]
fn push_wakes_a_blocked_client_before_its_retry() {
    // Without a wake-up, a blocked command finds the element only when it retries after a second.
    const PUSH_AFTER_MS: u64 = 100;
    const WAKE_UP_MS: u64 = 100;
    for_each_seed(|world| {
        for host in 0..HOSTS {
            let other = (host + 1) % HOSTS;
            let mut producer = connect(world, other);
            world.spawn_on(other, async move {
                tokio::time::sleep(Duration::from_millis(PUSH_AFTER_MS)).await;
                producer.ask_any(BUCKET, &["LPUSH", "jobs", "job"]).await;
            });
            let mut consumer = connect(world, host);
            let popping = async move { consumer.ask_any(BUCKET, &["BRPOP", "jobs", "0"]).await };
            let popped = world.run_task(host, PUSH_AFTER_MS + WAKE_UP_MS, popping)?.flatten();
            assert_eq!(popped, Some(Ok(vec!["jobs".to_owned(), "job".to_owned()])), "on host {host}");
        }
        Ok(())
    });
}
