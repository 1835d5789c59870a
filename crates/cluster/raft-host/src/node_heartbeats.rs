//! Handles the ticks of sleeping replicas, and sends one heartbeat to each peer for all of them.
//!
//! Invariant: a heartbeat names only replicas without waiting work, on a healthy node. All others must send their own heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use slipring_model::{Moment, NodeId, Room};
use slipring_raft::EntryId;
use slipring_replica::View;

use crate::host::ShardHost;
use crate::message::{Body, ShardId};
use crate::queues::{Event, Sleeping};
use crate::replica::GRACE;
use crate::shard::Shard;

/// One tick of all sleeping replicas.
pub(crate) struct SleepTick<'h> {
    host: &'h ShardHost,
    view: Arc<View>,
    is_healthy: bool,
    time_ms: u64,
    keepalive_until: Moment,
    /// `None` if this tick sends no heartbeats.
    heartbeats: Option<BTreeMap<NodeId, Vec<(ShardId, EntryId)>>>,
}

impl<'h> SleepTick<'h> {
    pub(crate) fn begin(host: &'h ShardHost, sends_heartbeats: bool) -> Self {
        let peering = &host.local.peering;
        let disk = &host.local.stores.disk;
        Self {
            host,
            view: host.local.view(),
            is_healthy: peering.may_serve()
                && disk.room(0) == Room::Ample
                && !disk.has_damaged_table()
                && !peering.time.judgement().is_disputed,
            time_ms: peering.time.agreed_ms(),
            keepalive_until: peering.now().after(GRACE),
            heartbeats: sends_heartbeats.then(BTreeMap::new),
        }
    }

    /// Handles the tick on behalf of a sleeping replica. Returns `false` if the shard needs the tick itself.
    pub(crate) fn take_for(&mut self, shard: &Shard) -> bool {
        let known = self.view.bucket(shard.id.bucket);
        if !self.is_healthy
            || known.is_none_or(|known| known.bucket.first_damage(&shard.id.range()).is_some())
        {
            return false;
        }
        let mut queues = shard.queues.lock();
        let has_work = queues.len() > 0 || queues.events.as_ref().is_none_or(|events| !events.is_empty());
        let leads = queues.leader.is_some_and(|leader| leader.node == self.host.local.me);
        let has_work = has_work || leads && self.host.sizes.needs_leader(&self.view.layout, shard.id);
        let Some(Sleeping { sleep, alarm, epoch }) = &mut queues.sleeping else { return false };
        let is_due = sleep.ticks() >= alarm.ticks || self.time_ms >= alarm.time_ms;
        if has_work || is_due || sleep.is_over() || *epoch != self.view.epoch() {
            return false;
        }
        sleep.tick();
        if let Some(heartbeats) = &mut self.heartbeats {
            for node in sleep.peers() {
                heartbeats.entry(node).or_default().push((shard.id, sleep.last()));
            }
        }
        // The step that ends the sleep may have to wait for the replica's lock.
        if let Some(keepalive) = &mut queues.keepalive {
            keepalive.until = self.keepalive_until;
        }
        true
    }

    pub(crate) fn finish(self) {
        for (node, replicas) in self.heartbeats.into_iter().flatten() {
            if let Some(&(first, _)) = replicas.first() {
                self.host.send(node, first, &Body::NodeHeartbeat(replicas));
            }
        }
    }
}

/// Notes that a heartbeat has named this shard.
pub(crate) fn receive(shard: &Shard, from: NodeId, last: EntryId) {
    let mut queues = shard.queues.lock();
    if let Some(sleeping) = &mut queues.sleeping {
        return sleeping.sleep.hear(from, last);
    }
    drop(queues);
    shard.post(Event::HeardSleeping(from, last));
}
