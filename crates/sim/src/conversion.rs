//! Conversions of a bucket on three hosts, while Redis clients write.
//!
//! A fence is too short for random faults to meet it. So each conversion gets one fault, at its fence or at a random moment of its copy.

mod clients;

use std::ops::Range;

use fastrand::Rng;
use slipring_model::bucket::Replication;
use slipring_model::{BucketId, BucketPolicy, Bug};
use slipring_node::BucketConversions;

use crate::drills::{become_whole, node, require};
use crate::operator;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::{form_cluster, run_each, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};
use clients::{BUCKET, Clients};

const HOSTS: usize = 3;
const CONVERSIONS: usize = 3;
/// The time for a step without faults, and the longest pause, in simulated milliseconds.
const PATIENCE_MS: u64 = 60_000;
const PAUSE_MS_MAX: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    Cancel,
    /// The driver reaches two hosts that do not reach each other, so their replicas differ.
    CutLink,
    IsolatedMember,
    IsolatedDriver,
    Crash,
    PowerLoss,
    Blackout,
    Split,
    /// All disks and ways are slow throughout.
    Slow(Slowness),
}

/// The delays that every host adds, in simulated milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slowness {
    /// The delay of each sync.
    pub sync_ms: u64,
    /// The delay of each packet.
    pub distance_ms: u64,
}

const FAULTS: [Fault; 9] = [
    Fault::None,
    Fault::CutLink,
    Fault::Cancel,
    Fault::IsolatedMember,
    Fault::IsolatedDriver,
    Fault::Crash,
    Fault::PowerLoss,
    Fault::Blackout,
    Fault::Split,
];

/// Runs one seed. The same seed and bug give the same report.
#[must_use]
pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let _planted = bug.map(Bug::plant);
    let world = World::new(seed, Size { founders: HOSTS, hosts: HOSTS }, None);
    run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        let rng = &mut Rng::with_seed(seed);
        let clients = Clients::default();
        let mut fault = FAULTS.into_iter().cycle().nth((seed % FAULTS.len() as u64) as usize);
        for _ in 0..CONVERSIONS {
            convert(world, &clients, fault.take().or(rng.choice(FAULTS)).expect("there are faults"), rng)?;
        }
        Ok(())
    })
}

/// Runs one seed on slow disks or ways, without other faults.
#[must_use]
pub fn run_slow(seed: u64, slowness: Slowness) -> Report {
    let world = World::new(seed, Size { founders: HOSTS, hosts: HOSTS }, None);
    run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        let rng = &mut Rng::with_seed(seed);
        let clients = Clients::default();
        for _ in 0..CONVERSIONS {
            convert(world, &clients, Fault::Slow(slowness), rng)?;
        }
        Ok(())
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, bug: Option<Bug>, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, bug), each);
}

fn convert(world: &mut World, clients: &Clients, fault: Fault, rng: &mut Rng) -> Result<(), Violation> {
    become_whole(world)?;
    let driver = driver(world);
    if fault == Fault::CutLink {
        // Until both hosts have noticed the cut, their requests would hang and keep each fence from ending.
        let [one, other] = [1, 2].map(|step| (driver + step) % HOSTS);
        cut(world, one, &[other]);
        let [one, other] = [node(world, one)?, node(world, other)?];
        wait_until(world, "the link is down", |_| {
            !one.is_connected(other.id()) && !other.is_connected(one.id())
        })?;
    }
    if let Fault::Slow(slowness) = fault {
        slow_down(world, slowness);
    }
    let first = node(world, driver)?;
    let layout = first.layout();
    let (source, entry) = layout.bucket_named(BUCKET.name()).expect("every cluster has it");
    let policy = other_policy(&entry.policy, rng);
    world.journal.note(format_args!("conversion to {policy:?}, with {fault:?}"));
    for host in 0..HOSTS {
        clients.start(world, host)?;
    }
    world.run_for(300)?;
    clients.take_troubles();
    let asked = policy.clone();
    let begun = world
        .run_task(driver, PATIENCE_MS, async move { BucketConversions(&first).begin(source, asked).await })?;
    require(begun == Some(Ok(())), "serving", || format!("the conversion begins with {begun:?}"))?;
    let is_cancelled = disturb(world, clients, source, fault, rng)?;
    wait_until(world, "the conversion has ended", |world| {
        world.layouts().all(|(_, now)| now.epoch() > layout.epoch() && now.conversions().running().is_none())
    })?;
    if matches!(fault, Fault::Slow(_)) {
        slow_down(world, Slowness::default());
    }
    world.run_for(100)?;
    let troubles = clients.take_troubles();
    require(troubles.is_empty() || !matches!(fault, Fault::None | Fault::Cancel), "serving", || {
        format!("{troubles:?}")
    })?;
    let last = node(world, 0)?.layout();
    let (bucket, now) = last.bucket_named(BUCKET.name()).expect("it keeps its name");
    require(now.policy == *if is_cancelled { &entry.policy } else { &policy }, "conversion", || {
        format!("it has ended with {:?}", last.conversions().outcome(bucket))
    })?;
    world.journal.count(if is_cancelled { "cancelled conversions" } else { "conversions" }, 1);
    clients.stop();
    become_whole(world)?;
    clients.check(world)
}

/// A policy that loses no acknowledged write in any of the faults.
fn other_policy(present: &BucketPolicy, rng: &mut Rng) -> BucketPolicy {
    let kinds = [
        Replication::Raft { shards: 1 },
        Replication::Raft { shards: 2 },
        Replication::Quorum { read_acks: None, write_acks: None },
        Replication::Quorum { read_acks: Some(2), write_acks: Some(2) },
    ];
    let is_other = |kind: &Replication| present.clone().with_replication(*kind) != *present;
    let others: Vec<_> = kinds.into_iter().filter(is_other).collect();
    let policy = BucketPolicy::durable();
    policy.with_replication(rng.choice(others).expect("three are left"))
}

/// Causes a fault, and heals it. Returns whether it has cancelled the conversion.
fn disturb(
    world: &mut World,
    clients: &Clients,
    source: BucketId,
    fault: Fault,
    rng: &mut Rng,
) -> Result<bool, Violation> {
    let driver = driver(world);
    let member = (driver + 1) % HOSTS;
    let other = (driver + 2) % HOSTS;
    let has_fence =
        |world: &mut World| world.layouts().any(|(_, layout)| layout.conversion_fence().is_some());
    if fault != Fault::CutLink {
        let is_fenced = world.run_until(if rng.bool() { rng.u64(..400) } else { 3_000 }, has_fence)?;
        world.run_for(rng.u64(..100))?;
        let meets_fence = is_fenced && has_fence(world) && fault != Fault::None;
        world.journal.count("faults within a fence", meets_fence.into());
    }
    match fault {
        Fault::None | Fault::Slow(_) => return Ok(false),
        Fault::Cancel => {
            let asked = node(world, member)?;
            let cancel = async move { BucketConversions(&asked).cancel(source).await };
            return Ok(world.run_task(member, PATIENCE_MS, cancel)? == Some(Ok(())));
        }
        Fault::CutLink => {}
        Fault::IsolatedMember => {
            cut(world, member, &[driver, other]);
            let served = node(world, other)?;
            let is_lifted =
                world.run_until(PAUSE_MS_MAX, |_| served.layout().conversion_fence().is_none())?;
            require(is_lifted, "short_pause", || "a silent member has prolonged the fence".to_owned())?;
        }
        Fault::IsolatedDriver => cut(world, driver, &[member, other]),
        Fault::Crash | Fault::PowerLoss => world.kill(rng.usize(..HOSTS), fault == Fault::PowerLoss),
        Fault::Blackout => {
            for host in 0..HOSTS {
                world.kill(host, true);
            }
        }
        Fault::Split => operator::split(world),
    }
    world.run_for(if fault == Fault::CutLink { 2_000 } else { rng.u64(..1_500) })?;
    world.network.heal();
    let dead: Vec<usize> = (0..HOSTS).filter(|host| world.node(*host).is_none()).collect();
    for host in &dead {
        world.start(*host);
    }
    for host in dead {
        wait_until(world, "the host is back", |world| world.node(host).is_some())?;
        clients.start(world, host)?;
    }
    Ok(false)
}

/// The host that leads the layout group.
fn driver(world: &World) -> usize {
    let leads =
        |host: &usize| world.node(*host).is_some_and(|node| node.layout_group().leader == Some(node.id()));
    (0..HOSTS).find(leads).unwrap_or(0)
}

fn slow_down(world: &mut World, slowness: Slowness) {
    for host in 0..HOSTS {
        world.host(host).delay_syncs(slowness.sync_ms);
        for peer in (0..HOSTS).filter(|peer| *peer != host) {
            world.network.slow(host, peer, slowness.distance_ms);
        }
    }
}

fn cut(world: &World, host: usize, peers: &[usize]) {
    for peer in peers {
        world.network.block(host, *peer);
        world.network.block(*peer, host);
    }
}

fn wait_until(world: &mut World, what: &str, holds: impl FnMut(&mut World) -> bool) -> Result<(), Violation> {
    require(world.run_until(PATIENCE_MS, holds)?, "progress", || format!("waited in vain until {what}"))
}
