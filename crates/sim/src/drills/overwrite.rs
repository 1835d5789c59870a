//! An overwrite replaces all that was acknowledged before it, also if its coordinator has missed those writes. A coordinator that
//! has missed nothing needs one round trip.

use std::ops::Range;
use std::sync::Arc;

use slipring_model::{Bug, Versions};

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
/// The host that coordinates all keys, and the founder, which stays up. An older release could not join a newer founder.
const COORDINATOR: usize = 1;
const SURVIVOR: usize = 0;
/// The versions of release 0.1.3.
const OLDER_RELEASE: Versions = Versions { oldest: 12, newest: 13 };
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
    Bug::plant(bug);
    let world = World::new(seed, Size { founders: HOSTS, hosts: HOSTS }, None);
    let report = run_world(world, Plan::default(), |world, _| course(world));
    Bug::plant(None);
    report
}

/// Keys of the coordinator. While it is away, the survivor coordinates them and keeps their hints.
fn keys(world: &World, count: usize) -> Result<Vec<String>, Violation> {
    let order = [node(world, COORDINATOR)?.id(), node(world, SURVIVOR)?.id()];
    let node = node(world, COORDINATOR)?;
    let is_first = |key: &String| node.preference_list(BUCKET.id(), key.as_bytes()).starts_with(&order);
    Ok(super::keys(usize::MAX).filter(is_first).take(count).collect())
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

/// Lets the coordinator miss the first write of each case, and sends the other commands as soon as it is back.
fn overwrite_after_restart(world: &mut World) -> Result<(), Violation> {
    form_cluster(world)?;
    become_whole(world)?;
    let keys = keys(world, CASES.len())?;
    world.kill(COORDINATOR, false);
    world.run_for(1_000)?;
    let missed: Vec<_> = CASES.iter().zip(&keys).map(|((missed, ..), key)| (*missed, key)).collect();
    send(world, SURVIVOR, &missed)?;
    // The hints must not arrive before the overwrites.
    let ways = [(SURVIVOR, COORDINATOR), (COORDINATOR, SURVIVOR)];
    for (from, to) in ways {
        world.network.block(from, to);
    }
    world.start(COORDINATOR);
    world.run_until(PATIENCE_MS, |world| world.node(COORDINATOR).is_some())?;
    let overwrites: Vec<_> = CASES.iter().zip(&keys).map(|((_, later, _), key)| (later[0], key)).collect();
    send(world, COORDINATOR, &overwrites)?;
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
    let verdict = run(0, Some(Bug::OverwriteKeepsIncrements), overwrite_after_restart).verdict;
    let violation = verdict.expect_err("the coordinator has missed the writes");
    assert!(violation.checker == RULE, "{violation}");
    assert!(violation.story.contains("105") && violation.story.contains("PFADD"), "{violation}");
}

/// With the planted bug, the replicas answer as those of release 0.1.3 do.
#[test]
fn overwrite_replaces_missed_writes_beside_an_older_release() {
    assert_passes(0..3, Some(Bug::OverwriteKeepsIncrements), |world| {
        world.host(SURVIVOR).versions = Some(OLDER_RELEASE);
        overwrite_after_restart(world)
    });
}

#[test]
fn overwrite_takes_one_round_trip_in_a_healthy_cluster() {
    assert_passes(0..1, None, |world| {
        form_cluster(world)?;
        become_whole(world)?;
        let keys = keys(world, CASES.len())?;
        let earlier: Vec<_> = CASES.iter().zip(&keys).map(|((earlier, ..), key)| (*earlier, key)).collect();
        send(world, COORDINATOR, &earlier)?;
        for other in (0..HOSTS).filter(|other| *other != COORDINATOR) {
            world.network.slow(COORDINATOR, other, DELAY_MS);
            world.network.slow(other, COORDINATOR, DELAY_MS);
        }
        for (earlier, key) in earlier {
            let began_ms = world.journal.now_ms();
            send(world, COORDINATOR, &[("SET KEY 5", key)])?;
            let round_trips = (world.journal.now_ms() - began_ms) / (2 * DELAY_MS);
            require(round_trips == 1, RULE, || format!("{round_trips} round trips after {earlier}"))?;
        }
        Ok(())
    });
}
