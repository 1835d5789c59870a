//! Runs of a sloppy bucket on five hosts, which the oracle judges.
//!
//! Random faults rarely leave a write on a stand-in that then misses a whole purge. So each run has two outages: first of some
//! replicas, and then of hosts that have stood in for them. The seed chooses the hosts, the faults, the clocks and a change of the layout.

mod clients;

use std::ops::Range;
use std::sync::Arc;

use fastrand::Rng;
pub use slipring_model::Bug;
use slipring_model::Room;
use slipring_ring::NodeState;

use crate::guest::Guest;
use crate::operator;
use crate::plan::Plan;
use crate::report::Report;
use crate::run::guest::send_last_requests;
use crate::run::{converge, form_cluster, heal, run_each, run_world};
use crate::violation::Violation;
use crate::world::{Size, World};
use clients::{Clients, SKEW_MS};

const HOSTS: usize = 5;
/// The durations of the phases, in milliseconds. The second outage outlasts an election and several rounds of the purge.
const HEALTHY_MS: u64 = 600;
const FIRST_OUTAGE_MS: u64 = 1_000;
const SECOND_OUTAGE_MS: u64 = 3_500;
/// A write that begins this close to a fault may fail.
const MARGIN_MS: u64 = 250;
const HANDOFF_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    Crash,
    PowerLoss,
    /// Clients go on at both sides.
    NetworkPartition,
}

/// Runs one seed. The same seed and bug give the same report.
#[must_use]
pub fn run(seed: u64, bug: Option<Bug>) -> Report {
    let _planted = bug.map(Bug::plant);
    let clients = Arc::new(Clients::new(seed));
    let guest = Arc::clone(&clients) as Arc<dyn Guest>;
    let world = World::new(seed, Size { founders: HOSTS, hosts: HOSTS }, Some(Arc::clone(&guest)));
    run_world(world, Plan::default(), |world, _| {
        form_cluster(world)?;
        storm(world, &clients)?;
        heal::settle(world)?;
        wait_for_handoff(world)?;
        converge::agree(world)?;
        converge::purge(world)?;
        send_last_requests(world, &guest)?;
        guest.check()
    })
}

/// Runs many seeds on this many threads. Calls `each` with every report, in no order.
pub fn run_all(seeds: Range<u64>, threads: usize, bug: Option<Bug>, each: impl FnMut(Report) + Send) {
    run_each(seeds, threads, |seed| run(seed, bug), each);
}

fn storm(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    let rng = &mut Rng::with_seed(world.seed);
    let mut hosts: Vec<usize> = (0..HOSTS).collect();
    rng.shuffle(&mut hosts);
    for host in &hosts {
        world.host(*host).clock.set_skew(rng.u64(..=SKEW_MS).cast_signed());
    }
    let (replicas, stand_ins) = hosts.split_at(rng.usize(2..=3));
    let (late, others) = stand_ins.split_at(rng.usize(1..=2));
    world.workload.open();
    world.run_for(HEALTHY_MS)?;

    clients.next_phase();
    let full = others.first().filter(|_| rng.u8(..5) == 0).map(|host| world.host(*host).disks.cells.clone());
    if let Some(disk) = &full {
        disk.set_room(Room::Scarce);
        world.journal.count("full stand-ins", 1);
    }
    let began_ms = world.journal.now_ms();
    let outage = take_away(world, replicas, rng);
    world.run_for(MARGIN_MS)?;
    // Without its majority, the layout group cannot bring a node up to date that has missed the last round of the purge.
    let epochs: Vec<u64> = world.layouts().map(|(_, layout)| layout.epoch()).collect();
    let have_one_layout = epochs.iter().min() == epochs.iter().max();
    world.run_for(FIRST_OUTAGE_MS - MARGIN_MS)?;
    if let Some(disk) = &full {
        disk.set_room(Room::Ample);
    } else if outage == Outage::Crash && have_one_layout {
        let accepted = clients.check_available(began_ms + MARGIN_MS..world.journal.now_ms() - MARGIN_MS)?;
        world.journal.count("writes that had to succeed", accepted);
    }
    world.journal.count("keys on stand-ins", held_keys(world));

    clients.next_phase();
    world.network.heal();
    for host in replicas {
        world.start(*host);
    }
    // Some outages interrupt the handoff.
    world.run_for(if rng.u8(..4) == 0 { rng.u64(..1_000) } else { 0 })?;
    take_away(world, late, rng);
    change_layout(world, *rng.choice(stand_ins).expect("some hosts stand in"), rng);
    world.run_for(SECOND_OUTAGE_MS)?;

    clients.next_phase();
    world.network.heal();
    for host in world.members() {
        world.start(host);
    }
    world.run_for(HEALTHY_MS)?;
    world.workload.close();
    world.run_until(HANDOFF_MS, |_| clients.are_idle()).map(drop)
}

fn take_away(world: &mut World, hosts: &[usize], rng: &mut Rng) -> Outage {
    let outage =
        rng.choice([Outage::Crash, Outage::PowerLoss, Outage::NetworkPartition]).expect("there are three");
    world.journal.note(format_args!("{outage:?} of the hosts {hosts:?}"));
    for host in hosts {
        if outage != Outage::NetworkPartition {
            world.kill(*host, outage == Outage::PowerLoss);
        }
        for other in (0..HOSTS).filter(|other| outage != Outage::Crash && !hosts.contains(other)) {
            world.network.block(*host, other);
            world.network.block(other, *host);
            // The others would notice the silence only after the outage.
            world.network.reset(*host, other);
            world.network.reset(other, *host);
        }
    }
    outage
}

fn change_layout(world: &mut World, stand_in: usize, rng: &mut Rng) {
    match rng.u8(..10) {
        0 => operator::set_state(world, stand_in, NodeState::Leaving),
        1 => operator::set_state(world, stand_in, NodeState::Drained),
        // The stand-in becomes a replica of the keys that it holds.
        2 => operator::set_weight(world, stand_in, slipring_model::limits::WEIGHT_MAX),
        3 => operator::split(world),
        _ => {}
    }
}

fn held_keys(world: &World) -> u64 {
    let metrics: String =
        world.members().filter_map(|host| world.node(host)).map(|node| node.metrics()).collect();
    metrics.lines().filter_map(|line| line.strip_prefix("slipring_stand_in_keys ")?.parse::<u64>().ok()).sum()
}

fn wait_for_handoff(world: &mut World) -> Result<(), Violation> {
    let end_ms = world.journal.now_ms() + HANDOFF_MS;
    loop {
        // The gauge follows the passes of the handoff.
        world.run_for(2 * MARGIN_MS)?;
        match held_keys(world) {
            0 => return Ok(()),
            keys if world.journal.now_ms() >= end_ms => {
                return Err(Violation::new("handoff", format!("stand-ins still hold {keys} keys")));
            }
            _ => {}
        }
    }
}
