//! Carrying out faults: each begins at its time, and its effect ends when it is over.

mod clocks;
mod disks;
mod leaders;
mod majority;
mod movers;
mod processes;
mod rotations;
mod ways;

use std::sync::Arc;

use slipring_model::Room;
use slipring_ring::NodeState;

use crate::history::BucketKind;
use crate::operator;
use crate::plan::Fault;
use crate::world::{Aim, Event, Rotation, World};

pub(crate) use clocks::watch as watch_clocks;
pub(crate) use leaders::leader;

/// Carries out every event that is due.
pub(crate) fn carry_out(world: &mut World, now_ms: u64) {
    while let Some(event) = world.agenda.take_due(now_ms) {
        match event {
            Event::Begin(fault) => {
                world.journal.note(format_args!("{fault:?}"));
                begin(world, fault);
            }
            Event::End(fault) => end(world, fault),
            Event::Start { host } if world.ledger.is_excluded(host) => {}
            Event::Start { host } | Event::Return { host } => world.start(host),
            Event::Resume { host, life } if world.host(host).lives() == life => world.resume(host),
            Event::Resume { .. } => {}
            Event::FillUp { host } => disks::fill_up(world, host),
            Event::Flip(flapping) => ways::flip(world, flapping),
            Event::Rotate(rotation) => rotations::advance(world, rotation),
            Event::Harm { shard, harm, for_ms } => leaders::harm(world, shard, harm, for_ms),
            Event::Aim(aim) => movers::aim(world, aim),
            Event::KillMover { host, aim } => movers::kill(world, host, aim),
        }
    }
}

/// Ends every fault and starts every member that is down.
pub(crate) fn end_all(world: &mut World) {
    world.journal.note(format_args!("all faults end"));
    world.agenda.clear();
    world.network.heal();
    for index in 0..world.hosts.len() {
        world.resume(index);
        if world.host(index).is_stopping {
            world.kill(index, false);
        }
        disks::release(world, index);
        let host = world.host(index);
        host.clock.set_skew(0);
        host.clock.set_jump(0);
        host.clock.set_drift(0);
        host.disks.cells.fail_with(None);
        host.disks.cells.set_room(Room::Ample);
        if !world.ledger.is_excluded(index) {
            world.start(index);
        }
    }
}

/// Begins a fault. If its effect is to be undone, schedules that.
fn begin(world: &mut World, fault: Fault) {
    match fault {
        Fault::Kill { host, down_ms, loses_power } => processes::kill(world, host, down_ms, loses_power),
        Fault::KillAll { down_ms, loses_power } => processes::kill_all(world, down_ms, loses_power),
        Fault::KillMover { part, after_ms, down_ms } => movers::aim(world, Aim { part, after_ms, down_ms }),
        Fault::Relocate { host, down_ms } => processes::relocate(world, [host], down_ms),
        Fault::RelocateAll { down_ms } => processes::relocate_all(world, down_ms),
        Fault::Pause { host, for_ms } => processes::pause(world, host, for_ms, "pauses"),
        Fault::Sleep { host, for_ms } => processes::pause(world, host, for_ms, "sleeps for hours"),
        Fault::Cut { from, to, .. } => ways::cut(world, from, to),
        Fault::Isolate { host, for_ms } => ways::isolate(world, host, for_ms),
        Fault::Slow { from, to, by_ms, .. } => ways::slow(world, from, to, by_ms),
        Fault::Reset { a, b } => world.network.reset(a, b),
        Fault::Flap { from, to, every_ms, for_ms } => ways::flap(world, from, to, every_ms, for_ms),
        Fault::Lose { from, to, percent, .. } => world.network.lose(from, to, percent),
        Fault::Double { from, to, percent, .. } => world.network.double(from, to, percent),
        Fault::Strangers { host, for_ms } => ways::send_strangers(world, host, for_ms),
        Fault::Skew { host, by_ms } => clocks::skew(world, host, by_ms),
        Fault::Jump { host, by_ms, .. } => clocks::jump(world, host, by_ms),
        Fault::Drift { host, ms_per_s } => clocks::drift(world, host, ms_per_s),
        Fault::FailDisk { host, .. } => disks::fail(world, host),
        Fault::FillDisk { host, down_ms } => disks::fill(world, host, down_ms),
        Fault::SlowDisk { host, by_ms, .. } => disks::slow(world, host, by_ms),
        Fault::HangDisk { host, for_ms } => disks::hang(world, host, for_ms),
        Fault::DamageTable { host } => disks::damage_table(world, host),
        Fault::DamageLog { host } => disks::damage_log(world, host),
        Fault::OnLeader { shard, harm, for_ms } => leaders::harm(world, shard, harm, for_ms),
        Fault::FlipBits { host, bits } => disks::flip_bits(world, host, bits),
        Fault::LoseDirectory { host, down_ms } => disks::lose_directory(world, host, down_ms),
        Fault::RollBack { host, down_ms } => disks::roll_back(world, host, down_ms),
        Fault::LoseMajority { back_ms } => majority::lose_or_wait(world, back_ms),
        Fault::Join { host } => join(world, host),
        Fault::Leave { host } => operator::set_state(world, host, NodeState::Leaving),
        Fault::Drain { host, .. } => operator::set_state(world, host, NodeState::Drained),
        Fault::Weigh { host, weight } => operator::set_weight(world, host, weight),
        Fault::Rotate { crash } => {
            rotations::advance(world, Rotation { former: None, order_at_ms: 0, crash })
        }
        Fault::Revert => operator::revert(world),
        Fault::Split => operator::split(world),
        Fault::Respread { bucket, replicas } => operator::set_copies(world, bucket, replicas),
        Fault::Clear { host, bucket } => clear(world, host, bucket),
        Fault::Pipeline => world.workload.pipeline(),
        Fault::Transact => world.workload.transact(),
    }
    if let Some(after_ms) = undone_after_ms(fault) {
        world.schedule(after_ms, Event::End(fault));
    }
}

/// After how long [`end`] undoes the effect of a fault. The other faults end by events of their own, or last.
fn undone_after_ms(fault: Fault) -> Option<u64> {
    match fault {
        Fault::Cut { for_ms, .. }
        | Fault::Slow { for_ms, .. }
        | Fault::Lose { for_ms, .. }
        | Fault::Double { for_ms, .. }
        | Fault::Jump { for_ms, .. }
        | Fault::SlowDisk { for_ms, .. }
        | Fault::HangDisk { for_ms, .. }
        | Fault::Drain { for_ms, .. } => Some(for_ms),
        Fault::FailDisk { down_ms, .. } | Fault::FillDisk { down_ms, .. } => Some(down_ms),
        _ => None,
    }
}

/// Undoes the effect of a fault.
fn end(world: &mut World, fault: Fault) {
    match fault {
        Fault::Cut { from, to, .. } => world.network.unblock(from, to),
        Fault::Slow { from, to, .. } => world.network.slow(from, to, 0),
        Fault::Lose { from, to, .. } => world.network.lose(from, to, 0),
        Fault::Double { from, to, .. } => world.network.double(from, to, 0),
        Fault::Jump { host, .. } => world.host(host).clock.set_jump(0),
        Fault::SlowDisk { host, .. } => world.host(host).delay_syncs(0),
        Fault::HangDisk { host, .. } => disks::release(world, host),
        Fault::FailDisk { host, .. } => disks::repair(world, host),
        Fault::FillDisk { host, .. } => disks::empty(world, host),
        Fault::Drain { host, .. } if !world.orders.leaving.contains(&host) => {
            operator::set_state(world, host, NodeState::Active);
        }
        _ => {}
    }
}

fn join(world: &mut World, host: usize) {
    world.journal.count("joins", 1);
    world.ledger.admit(host);
    world.start(host);
}

/// A client of a host clears a bucket, if the host is up.
fn clear(world: &mut World, host: usize, bucket: u32) {
    let kind = BucketKind::ALL.into_iter().find(|kind| kind.id().0 == bucket);
    let (Some(node), Some(kind)) = (world.node(host), kind) else { return };
    let workload = Arc::clone(&world.workload);
    world.journal.count("clearings", 1);
    world.spawn_on(host, workload.clear(node, kind, format!("clearing-{host}")));
}
