//! One tick: a step of each ready replica, with one WAL append and one outbox for all of them.
//!
//! Invariant: no message of Raft leaves before the append has stored its effects. If the append fails, every replica with a part in it
//! is closed.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use slipring_model::{Error, Moment};
use slipring_replica::{View, stored};
use slipring_tasks::{LARGE_BYTES, block_in_place, is_crowded, lock};
use smallvec::SmallVec;

use crate::host::ShardHost;
use crate::load::Counted;
use crate::outbox::Outbox;
use crate::replica::{Replica, ReplicaContext, Tick};
use crate::shard::{Shard, Slot};
use crate::sync::{PendingSync, SyncKind};

/// A tick takes no further shard after this time, because the shards already stepped wait for its end.
const TIME_SLICE: Duration = Duration::from_millis(10);
/// A driver waits this long for a replica that a reader holds.
const LOCK_PATIENCE: Duration = Duration::from_micros(200);

/// The task that runs a tick.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Driver,
    /// The tick has one shard, and may take long.
    OwnTask,
}

/// What the driver must do after a tick.
#[derive(Default)]
pub(super) struct Duties {
    /// Present if `unsynced` is not empty.
    pub(super) sync_kind: Option<SyncKind>,
    pub(super) unsynced: Vec<(Arc<Shard>, PendingSync)>,
    pub(super) awaiting_spacing: Vec<Arc<Shard>>,
    pub(super) pausing_notices: Vec<Arc<Shard>>,
    /// The shards whose next tick needs a task of its own.
    pub(super) leaving: Vec<Arc<Shard>>,
    /// Whether a shard has left work for the next tick.
    pub(super) has_more: bool,
}

/// A replica between the two halves of its step.
struct Stepping<'t> {
    shard: &'t Arc<Shard>,
    slot: MutexGuard<'t, Slot>,
    ctx: ReplicaContext<'t>,
}

pub(super) fn run(host: &ShardHost, shards: &[Arc<Shard>], place: Place, duties: &mut Duties) {
    host.metrics.ticks.inc();
    // A shard in its own task may wait for its lock, so the view is taken only after that wait.
    let mut own_slot = shards.first().filter(|_| place == Place::OwnTask).map(|shard| lock(&shard.slot));
    let view = host.local.view();
    let outbox = RefCell::new(Outbox::new(&view));
    let began = host.local.now();
    let mut now = began;
    let mut stepping = Vec::with_capacity(shards.len());
    for (at, shard) in shards.iter().enumerate() {
        if now.since(began) > TIME_SLICE {
            shard.wake_replica();
            duties.has_more = true;
            continue;
        }
        let slot = own_slot.take().or_else(|| shard.slot.try_lock());
        let Some(mut slot) = slot.or_else(|| shard.slot.try_lock_for(LOCK_PATIENCE)) else {
            duties.leaving.push(Arc::clone(shard));
            continue;
        };
        if view.epoch() < slot.first_epoch() {
            // The replica has opened during this tick, and the view may not know it.
            shard.wake_replica();
            continue;
        }
        let Some(replica) = slot.running() else { continue };
        if place == Place::Driver && replica.has_large_entries() {
            duties.leaving.push(Arc::clone(shard));
            continue;
        }
        let tick = Tick { outbox: Some(&outbox), now, may_run_long: place == Place::OwnTask };
        let Some(ctx) =
            ReplicaContext::in_tick(shard, &view, tick).filter(|_| is_needed(shard, replica, &view))
        else {
            slot.end_run(Ok(()));
            continue;
        };
        let advanced = replica.advance(&ctx);
        let may_split = view.layout.splits_by_load(shard.id.bucket);
        if may_split || at + 1 < shards.len() {
            let before = std::mem::replace(&mut now, host.local.now());
            count_busy(shard, may_split, before, now);
        }
        match advanced {
            Ok(has_more) => {
                if has_more {
                    shard.wake_replica();
                    duties.has_more = true;
                }
                stepping.push(Stepping { shard, slot, ctx });
            }
            Err(error) => {
                replica.end_long_run(&ctx);
                slot.end_run(Err(error));
            }
        }
    }
    let appended = append(host, &stepping);
    for Stepping { shard, slot, ctx } in &mut stepping {
        let replica = slot.running().expect("its slot has stayed locked");
        match &appended {
            Err(error) if !replica.unstored().is_empty() => {
                replica.end_long_run(ctx);
                slot.end_run(Err(error.clone()));
            }
            _ => {
                finish(shard, replica, ctx, duties);
                slot.publish(shard);
            }
        }
    }
    drop(stepping);
    outbox.borrow_mut().send(&host.local);
}

fn count_busy(shard: &Shard, may_split: bool, from: Moment, until: Moment) {
    if may_split {
        shard.load.add(Counted::BusyMicros, until.since(from).as_micros() as usize);
    }
}

/// Whether the group of a shard still needs this replica.
fn is_needed(shard: &Shard, replica: &Replica, view: &View) -> bool {
    let Some(holders) = shard.id.holders(&view.layout) else { return false };
    // A move ends only after the group has its target as voters. Voters that are newer than the layout show a later move.
    let is_left = holders.next.is_none() && holders.of(shard.host.local.me).is_none();
    !(is_left && replica.raft.log().voters().epoch <= view.epoch() || shard.id.is_outlived(view))
}

/// Stores the effects of all replicas with one write to the WAL.
fn append(host: &ShardHost, stepping: &[Stepping<'_>]) -> Result<(), Error> {
    let mut writes = SmallVec::<_, 4>::new();
    for replica in stepping.iter().filter_map(|stepping| stepping.slot.replica.as_ref()) {
        replica.unstored().iter().for_each(|write| writes.push(write));
    }
    if writes.is_empty() {
        return Ok(());
    }
    let apply = || host.local.stores.disk.apply(&writes).map_err(stored);
    let bytes: usize = writes.iter().filter_map(|write| write.record).map(<[u8]>::len).sum();
    if bytes < LARGE_BYTES || is_crowded() {
        return apply();
    }
    for stepping in stepping {
        stepping.shard.extend_keepalive();
    }
    block_in_place(apply)
}

fn finish(shard: &Arc<Shard>, replica: &mut Replica, ctx: &ReplicaContext<'_>, duties: &mut Duties) {
    let stepped = replica.finish(ctx);
    replica.end_long_run(ctx);
    if let Some((kind, sync)) = stepped.sync {
        duties.sync_kind = duties.sync_kind.max(Some(kind));
        duties.unsynced.push((Arc::clone(shard), sync));
    }
    if stepped.awaits_spacing {
        duties.awaiting_spacing.push(Arc::clone(shard));
    }
    if stepped.are_notices_paused {
        duties.pausing_notices.push(Arc::clone(shard));
    }
    if stepped.needs_own_task {
        duties.leaving.push(Arc::clone(shard));
    } else if stepped.has_more {
        shard.wake_replica();
        duties.has_more = true;
    }
}
