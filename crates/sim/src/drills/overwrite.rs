//! An overwrite replaces all that was acknowledged before it, also if its coordinator has missed those writes. A coordinator that
//! has missed nothing needs one round trip.

use std::ops::Range;
use std::sync::Arc;

use slipring_model::Bug;

use super::{HOSTS, PATIENCE_MS, become_whole, node, require};
use crate::history::BucketKind;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{form_cluster, run_world};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::world::{Size, World};

const BUCKET: BucketKind = BucketKind::Buffered;
const RULE: &str = "overwrite";
/// The founder, which stays up and leads the layout group.
const SURVIVOR: usize = 0;
/// The number of keys among which those of one preference list are sought.
const KEYS_TRIED: usize = 1_000;
/// The delay of each link while round trips are counted, in simulated milliseconds. All other delays are far shorter.
const DELAY_MS: u64 = 40;

/// A write that the coordinator misses, the commands that follow its return, and the reply to the last one. The key replaces `KEY`.
type Case = (&'static str, &'static [&'static str], &'static [&'static str]);

const CASES: [Case; 12] = [
    ("INCRBY KEY 100", &["SET KEY 5", "GET KEY"], &["5"]),
    ("INCRBYFLOAT KEY 0.5", &["SETEX KEY 1000 5", "GET KEY"], &["5"]),
    ("INCRBY KEY 100", &["MSET KEY 5", "GET KEY"], &["5"]),
    ("INCRBY KEY 100", &["GETSET KEY 5", "GET KEY"], &["5"]),
    ("INCRBY KEY 100", &["UNLINK KEY", "GET KEY"], &[]),
    ("HINCRBY KEY field 100", &["HSET KEY field 5", "HGET KEY field"], &["5"]),
    ("HINCRBY KEY field 100", &["DEL KEY", "HINCRBY KEY field 5"], &["5"]),
    ("ZINCRBY KEY 100 member", &["ZADD KEY 5 member", "ZSCORE KEY member"], &["5"]),
    ("SADD KEY old", &["SET KEY 5", "DEL KEY", "SADD KEY new", "SMEMBERS KEY"], &["new"]),
    ("SADD KEY old", &["SET KEY 5 PXAT 1", "SADD KEY new", "SMEMBERS KEY"], &["new"]),
    ("PFADD KEY old", &["SET KEY 5 PXAT 1", "EXISTS KEY"], &["0"]),
    ("SETEX KEY 1000 5", &["SET KEY 5", "TTL KEY"], &["-1"]),
];

fn run(seed: u64, bug: Option<Bug>, course: impl FnOnce(&mut World) -> Result<(), Violation>) -> Report {
    let _planted = bug.map(Bug::plant);
    let world = World::new(seed, Size { founders: HOSTS, hosts: HOSTS }, None);
    run_world(world, Plan::default(), |world, _| course(world))
}

/// A coordinator, the deputy that keeps its hints while it is away, and a key of theirs for each case. Neither is the survivor.
fn roles(world: &World) -> Result<(usize, usize, Vec<String>), Violation> {
    for (coordinator, deputy) in [(1, 2), (2, 1)] {
        let order = [node(world, coordinator)?.id(), node(world, deputy)?.id()];
        let node = node(world, coordinator)?;
        let is_theirs = |key: &String| node.preference_list(BUCKET.id(), key.as_bytes()).starts_with(&order);
        let keys: Vec<String> = super::keys(KEYS_TRIED).filter(is_theirs).take(CASES.len()).collect();
        if keys.len() == CASES.len() {
            return Ok((coordinator, deputy, keys));
        }
    }
    Err(Violation::new(
        "serving",
        "the survivor is among the first two replicas of nearly every key".to_owned(),
    ))
}

/// Sends a pipeline of commands with their keys, and repeats it while it is rejected as a whole. Returns the replies.
fn send(world: &mut World, host: usize, commands: &[(&str, &String)]) -> Result<Vec<Vec<String>>, Violation> {
    let lines: Vec<String> = commands.iter().map(|(command, key)| command.replace("KEY", key)).collect();
    let mut redis = Redis::new(node(world, host)?, "drill".to_owned(), Arc::clone(&world.workload));
    let task = async move {
        let commands: Vec<Vec<&str>> = lines.iter().map(|line| line.split(' ').collect()).collect();
        loop {
            let replies = redis.ask_all(BUCKET.id(), &commands).await;
            if !replies.iter().all(|reply| reply.as_ref().is_err_and(|error| error.starts_with("NOREPLICAS")))
            {
                return replies.into_iter().collect::<Result<Vec<_>, _>>();
            }
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    };
    let replies = world.run_task(host, PATIENCE_MS, task)?.unwrap_or_else(|| Err("no reply".to_owned()));
    replies.map_err(|error| Violation::new("serving", error))
}

/// Lets the coordinator miss the first write of each case, and sends the other commands before it has caught up.
fn overwrite_after_restart(world: &mut World) -> Result<(), Violation> {
    form_cluster(world)?;
    become_whole(world)?;
    let (coordinator, deputy, keys) = roles(world)?;
    world.kill(coordinator, false);
    world.run_for(1_000)?;
    let missed: Vec<_> = CASES.iter().zip(&keys).map(|((missed, ..), key)| (*missed, key)).collect();
    send(world, deputy, &missed)?;
    // Neither hints nor exchanges may bring the missed writes before the overwrites.
    let planted = Bug("SkipExchange").plant();
    let ways = [(deputy, coordinator), (coordinator, deputy)];
    for (from, to) in ways {
        world.network.block(from, to);
    }
    world.start(coordinator);
    world.run_until(PATIENCE_MS, |world| world.node(coordinator).is_some())?;
    // It coordinates only once the cluster has agreed to its start.
    world.run_for(3_000)?;
    // In one pipeline, the read of one command would serve the others too.
    for ((_, later, _), key) in CASES.iter().zip(&keys) {
        send(world, coordinator, &[(later[0], key)])?;
    }
    drop(planted);
    for (from, to) in ways {
        world.network.unblock(from, to);
    }
    become_whole(world)?;
    let mut wrong = Vec::new();
    for ((missed, later, expected), key) in CASES.iter().zip(&keys) {
        let commands: Vec<_> = later[1..].iter().map(|command| (*command, key)).collect();
        let reply = send(world, SURVIVOR, &commands)?.pop().unwrap_or_default();
        if reply != *expected {
            wrong.push(format!("{missed}, then {later:?}: {reply:?}"));
        }
    }
    require(wrong.is_empty(), RULE, || wrong.join("; "))
}

fn assert_passes(seeds: Range<u64>, bug: Option<Bug>, course: fn(&mut World) -> Result<(), Violation>) {
    for report in seeds.map(|seed| run(seed, bug, course)) {
        assert!(report.verdict.is_ok(), "{report}");
    }
}

#[test]
fn overwrite_replaces_what_its_coordinator_has_missed() {
    assert_passes(0..3, None, overwrite_after_restart);
}

#[test]
fn overwrite_that_keeps_missed_writes_is_caught() {
    let verdict = run(0, Some(Bug("OverwriteKeepsIncrements")), overwrite_after_restart).verdict;
    let violation = verdict.expect_err("the coordinator has missed the writes");
    assert!(violation.checker == RULE, "{violation}");
    assert!(violation.story.contains("105") && violation.story.contains("PFADD"), "{violation}");
}

#[test]
fn overwrite_takes_one_round_trip_in_a_healthy_cluster() {
    assert_passes(0..1, None, |world| {
        form_cluster(world)?;
        become_whole(world)?;
        let (coordinator, _, keys) = roles(world)?;
        let earlier: Vec<_> = CASES.iter().zip(&keys).map(|((earlier, ..), key)| (*earlier, key)).collect();
        send(world, coordinator, &earlier)?;
        for other in (0..HOSTS).filter(|other| *other != coordinator) {
            world.network.slow(coordinator, other, DELAY_MS);
            world.network.slow(other, coordinator, DELAY_MS);
        }
        for (earlier, key) in earlier {
            let began_ms = world.journal.now_ms();
            send(world, coordinator, &[("SET KEY 5", key)])?;
            let round_trips = (world.journal.now_ms() - began_ms) / (2 * DELAY_MS);
            require(round_trips == 1, RULE, || format!("{round_trips} round trips after {earlier}"))?;
        }
        Ok(())
    });
}
