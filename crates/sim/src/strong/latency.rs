//! Latency bounds of a strong bucket on the simulated clock: failover, reads between zones, and the wake-up of a blocked client.
//!
//! A message takes at most one tick here, unless a test adds the delay between zones.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slipring_model::bucket::ReadMode;

use super::clients::Clients;
use crate::guest::BUCKET;
use crate::plan::{Fault, Harm, Plan};
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Event, Size, TICK_MS, World};

const HOSTS: usize = 3;
const SEEDS: Range<u64> = 0..8;
/// The time in which a new shard elects its leader and makes all replicas voters.
const SETTLING_MS: u64 = 5_000;
/// The timeout of a client's task. A stopped leader stays down for as long.
const TIMEOUT_MS: u64 = 20_000;
/// A client writes for so long, and the leader stops near the start of that time.
const WRITING_MS: u64 = 4_000;
const ZONE_ROUND_TRIP_MS: u64 = 20;
/// The ticks of the simulation may add so much to a round trip.
const ROUND_TRIP_SLACK_MS: u64 = 2 * TICK_MS;
const READERS: u64 = 20;

/// Runs a scenario for each seed, in an idle cluster with one shard.
fn for_each_seed(scenario: impl Fn(&mut World) -> Result<(), Violation>) {
    for_seeds(SEEDS, ReadMode::Quorum, scenario);
}

fn for_seeds(seeds: Range<u64>, reads: ReadMode, scenario: impl Fn(&mut World) -> Result<(), Violation>) {
    for seed in seeds {
        let mut clients = Clients::new(0);
        clients.reads = reads;
        let size = Size { founders: HOSTS, hosts: HOSTS };
        let world = World::new(seed, size, Some(Arc::new(clients)));
        assert_eq!(world.shard_count(), Some(1));
        world.network.limit_delay(TICK_MS);
        let report = run_world(world, Plan::default(), |world, _| {
            form_cluster(world)?;
            world.run_for(SETTLING_MS)?;
            scenario(world)
        });
        assert!(report.verdict.is_ok(), "{report}");
    }
}

fn connect(world: &World, host: usize) -> Redis {
    let node = world.node(host).expect("the host is up");
    Redis::new(node, format!("client-{host}"), Arc::clone(&world.workload))
}

fn is_follower(world: &World, host: usize) -> bool {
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

/// The longest time for a command that changes nothing, while many clients of a leader or of a follower repeat it between zones.
fn slowest_read_ms(
    world: &mut World,
    via_follower: bool,
    command: &'static [&'static str],
) -> Result<u64, Violation> {
    let host = (0..HOSTS).find(|host| is_follower(world, *host) == via_follower).expect("both roles exist");
    let readers = (0..READERS).map(|number| {
        let mut client = connect(world, host);
        let journal = Arc::clone(&world.journal);
        async move {
            let mut longest_ms = 0;
            for turn in 0..20 {
                tokio::time::sleep(Duration::from_millis((number * 7 + turn * 3) % 30)).await;
                let began_ms = journal.now_ms();
                assert!(matches!(client.ask_any(BUCKET, command).await, Some(Ok(_))));
                // The first reads obtain the lease.
                if turn >= 3 {
                    longest_ms = longest_ms.max(journal.now_ms() - began_ms);
                }
            }
            longest_ms
        }
    });
    let reading = join_all(readers);
    let times = world.run_task(host, TIMEOUT_MS, reading)?.expect("all reads are answered");
    Ok(times.into_iter().max().expect("there are readers"))
}

fn assert_round_trips_of_reads(reads: ReadMode, round_trips: u64) {
    for_seeds(0..2, reads, |world| {
        for from in 0..HOSTS {
            for to in (0..HOSTS).filter(|to| *to != from) {
                let slow = Fault::Slow { from, to, by_ms: ZONE_ROUND_TRIP_MS / 2, for_ms: 10 * TIMEOUT_MS };
                world.schedule(0, Event::Begin(slow));
            }
        }
        for command in [&["GET", "key"], &["RPOP", "empty"]] {
            for via_follower in [false, true] {
                let took_ms = slowest_read_ms(world, via_follower, command)?;
                let round_trips = round_trips + u64::from(via_follower);
                let least_ms = round_trips * ZONE_ROUND_TRIP_MS;
                let most_ms = least_ms + round_trips * ROUND_TRIP_SLACK_MS + TICK_MS;
                assert!(
                    (least_ms..=most_ms).contains(&took_ms),
                    "{command:?} took {took_ms} ms, not {least_ms}"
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
