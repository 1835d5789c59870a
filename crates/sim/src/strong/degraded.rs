//! Strong runs under one lasting fault: slow syncs, narrow links, long round trips, little CPU, a cut link, a restored disk or torn logs.
//!
//! A storm may cause any election and any rejection, so it cannot judge them. Here every write must succeed, and leaders must stay.

mod progress;

use std::ops::Range;
use std::sync::Arc;

use fastrand::Rng;
use slipring_model::Bug;

use super::clients::Clients;
use crate::check::shards::ShardViews;
use crate::faults;
use crate::plan::{Fault, Plan};
use crate::report::Report;
use crate::run::{converge_shards, form_cluster, run_each, run_world};
use crate::violation::Violation;
use crate::world::{Event, Size, World};
use progress::{Progress, TIMEOUT_MS};

const HOSTS: [usize; 3] = [0, 1, 2];
/// The time in which the preferred replicas take the lead.
const SETTLING_MS: u64 = 4_000;
/// The time in which a node notices a change of its links, and asks the other replicas twice.
const READINESS_MS: u64 = 6_000;
/// The shortest election timeout, and one tick.
const SILENCE_MS: u64 = 1_100;

type Course = fn(&mut World, &mut Progress, &mut Rng) -> Result<(), Violation>;

/// The seed, modulo their number, selects one.
const COURSES: [Course; 7] =
    [slow_syncs, narrow_links, long_round_trips, little_cpu, cut_link, restored_disk, torn_logs];

/// Runs one seed. The same seed and bug give the same report.
#[must_use]
pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let _planted = bug.map(Bug::plant);
    let course = COURSES.get(seed as usize % COURSES.len()).expect("a remainder");
    let clients = Clients::new(seed / COURSES.len() as u64);
    let mut world =
        World::new(seed, Size { founders: HOSTS.len(), hosts: HOSTS.len() }, Some(Arc::new(clients)));
    for host in &mut world.hosts {
        host.request_timeout_ms = TIMEOUT_MS;
    }
    run_world(world, Plan::default(), |world, _| {
        let shards = world.shard_count().expect("the bucket is strong");
        form_cluster(world)?;
        converge_shards(world)?;
        world.run_for(SETTLING_MS)?;
        let mut progress = Progress::new(shards);
        course(world, &mut progress, &mut Rng::with_seed(seed))?;
        faults::end_all(world);
        await_ready(world, &HOSTS)?;
        progress.write(world, &HOSTS)?;
        converge_shards(world)
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, None), each);
}

fn slow_syncs(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    for host in HOSTS {
        // The sync of a vote makes two system calls, and each may take a second.
        let fault = Fault::SlowDisk { host, by_ms: rng.u64(1_000..=2_000), for_ms: 10 * TIMEOUT_MS };
        world.schedule(0, Event::Begin(fault));
    }
    serve_and_fail_over(world, progress, rng)
}

fn narrow_links(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    let mbit_per_s = rng.usize(8..=50);
    world.network.narrow(mbit_per_s as u64);
    let terms = progress::terms(world);
    // The value fills a link for two seconds.
    progress::write_large(world, rng.usize(..HOSTS.len()), mbit_per_s * 250_000)?;
    progress::check_stable(world, &terms)?;
    serve_and_fail_over(world, progress, rng)
}

fn long_round_trips(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    for from in HOSTS {
        for to in others(from) {
            world.network.slow(from, to, rng.u64(100..=200));
        }
    }
    serve_and_fail_over(world, progress, rng)
}

/// Each process runs for a fifth of each period, as under the quota of a control group.
fn little_cpu(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    for host in HOSTS {
        for at_ms in (rng.u64(..100)..TIMEOUT_MS).step_by(100) {
            world.schedule(at_ms, Event::Begin(Fault::Pause { host, for_ms: 80 }));
        }
    }
    serve_and_fail_over(world, progress, rng)
}

/// The leaders stay until one dies, and so do their successors.
fn serve_and_fail_over(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    progress.write_steadily(world, &HOSTS)?;
    let leader = leader(world)?;
    world.kill(leader, rng.bool());
    progress.write(world, &others(leader))?;
    progress.write_steadily(world, &others(leader))
}

/// Sleeping followers give up a silent leader within the election timeout, before their connections to it end.
fn silence_idle_leader(world: &mut World) -> Result<(), Violation> {
    let terms = progress::terms(world);
    world.run_for(SETTLING_MS)?;
    progress::check_stable(world, &terms)?;
    let leader = leader(world)?;
    let id = world.node(leader).map(|node| node.id());
    for follower in others(leader) {
        cut(world, leader, follower, SILENCE_MS);
    }
    world.run_for(SILENCE_MS)?;
    let mut replicas =
        others(leader).into_iter().filter_map(|host| world.node(host)).flat_map(|node| node.shards());
    if let Some(replica) = replicas.find(|replica| replica.leader == id) {
        return Err(Violation::new(
            "failover",
            format!("shard {} keeps a leader that is silent for {SILENCE_MS} ms", replica.shard),
        ));
    }
    world.run_for(2 * SETTLING_MS)
}

/// A node is ready exactly if it reaches all leaders, and then it serves.
fn cut_link(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    silence_idle_leader(world)?;
    let leader = leader(world)?;
    let [follower, third] = shuffled(others(leader), rng);
    let terms = progress::terms(world);
    cut(world, leader, follower, 10 * TIMEOUT_MS);
    world.run_for(READINESS_MS)?;
    let mut shards = 0..world.shard_count().unwrap_or(0);
    let both_lead = shards.any(|shard| faults::leader(world, shard) == Some(follower));
    let serving: Vec<usize> =
        HOSTS.into_iter().filter(|host| *host == third || *host == leader && !both_lead).collect();
    let ready: Vec<usize> = HOSTS.into_iter().filter(|host| is_ready(world, *host)).collect();
    if ready != serving {
        return Err(Violation::new(
            "readiness",
            format!("hosts {ready:?} are ready, and {serving:?} reach all leaders"),
        ));
    }
    progress.write_steadily(world, &serving)?;
    progress::check_stable(world, &terms)
}

/// A follower returns to a snapshot of its disks, and forgets writes that only it and the leader had. Those are lost. The writes
/// after the restore must outlast the return of that leader.
fn restored_disk(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    let leader = leader(world)?;
    let [restored, away] = shuffled(others(leader), rng);
    progress.write(world, &HOSTS)?;
    world.host(restored).copy_disks();
    world.kill(away, false);
    let mut forgotten = progress.clone();
    for _ in 0..rng.u8(..3) {
        // This causes an election, which the restored disk forgets too.
        cut(world, leader, restored, 1_800);
        world.run_for(SETTLING_MS)?;
    }
    for _ in 0..rng.u8(1..20) {
        forgotten.write(world, &[leader])?;
    }
    world.kill(leader, false);
    world.kill(restored, false);
    world.host(restored).disks.roll_back();
    world.journal.count("disks restored", 1);
    world.has_two_histories = true;
    world.run_for(2_000)?;
    world.start(restored);
    world.start(away);
    await_ready(world, &[restored, away])?;
    for _ in 0..rng.u8(1..20) {
        progress.write(world, &[restored, away])?;
    }
    world.start(leader);
    await_ready(world, &HOSTS)?;
    world.run_for(SETTLING_MS)?;
    world.has_two_histories = false;
    world.shard_views = ShardViews::default();
    Ok(())
}

/// A follower loses its last sync, with writes that only it and the leader had. It must not elect the third replica while that
/// leader is away. Afterwards all nodes lose their power at once, and each finds a torn write.
fn torn_logs(world: &mut World, progress: &mut Progress, rng: &mut Rng) -> Result<(), Violation> {
    let leader = leader(world)?;
    let [damaged, away] = shuffled(others(leader), rng);
    for _ in 0..rng.u8(1..60) {
        progress.write(world, &HOSTS)?;
    }
    world.kill(away, false);
    // The first write waits for the elections, so the last sync has no vote.
    for _ in 0..rng.u8(2..5) {
        progress.write(world, &[leader])?;
    }
    let lost = world.host(damaged).disks.cells.lose_last_sync();
    world.journal.count("synced batches lost", lost as u64);
    world.kill(damaged, true);
    world.kill(leader, rng.bool());
    world.start(damaged);
    world.start(away);
    world.run_for(2 * SETTLING_MS)?;
    if rng.bool() {
        // The doubt must outlast a restart.
        world.kill(damaged, false);
        world.start(damaged);
        world.run_for(2 * SETTLING_MS)?;
    }
    world.start(leader);
    await_ready(world, &HOSTS)?;
    progress.write(world, &HOSTS)?;
    for host in HOSTS {
        world.kill(host, true);
        world.host(host).disks.cells.tear_tail();
    }
    for host in HOSTS {
        world.start(host);
    }
    Ok(())
}

fn cut(world: &mut World, one: usize, other: usize, for_ms: u64) {
    for (from, to) in [(one, other), (other, one)] {
        world.schedule(0, Event::Begin(Fault::Cut { from, to, for_ms }));
    }
}

fn leader(world: &World) -> Result<usize, Violation> {
    faults::leader(world, 0).ok_or_else(|| Violation::new("progress", "shard 0 has no leader".to_owned()))
}

fn others(host: usize) -> [usize; 2] {
    [1, 2].map(|step| (host + step) % HOSTS.len())
}

fn shuffled(mut hosts: [usize; 2], rng: &mut Rng) -> [usize; 2] {
    rng.shuffle(&mut hosts);
    hosts
}

fn is_ready(world: &World, host: usize) -> bool {
    world.node(host).is_some_and(|node| node.is_ready().is_ok())
}

fn await_ready(world: &mut World, hosts: &[usize]) -> Result<(), Violation> {
    if world.run_until(TIMEOUT_MS, |world| hosts.iter().all(|host| is_ready(world, *host)))? {
        return Ok(());
    }
    let reasons: Vec<_> = hosts.iter().map(|host| world.node(*host).map(|node| node.is_ready())).collect();
    Err(Violation::new("readiness", format!("hosts {hosts:?} report {reasons:?}")))
}
