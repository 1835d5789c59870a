//! Lets an idle replica sleep between its steps. The node's timer takes its ticks until it has work again.

use super::checkpoints::AGE_TICKS_MAX;
use super::{Replica, ReplicaContext};
use crate::queues::{Alarm, Sleeping};

/// A sleeping leader gets one tick in this many, and a follower one in twice as many, to check their health.
pub(super) const SLEEP_TICKS_MAX: u32 = 100;
/// A leader wakes this long before a value expires, because the clock of its shard may be a second ahead of the agreed time.
pub(super) const EXPIRY_MARGIN_MS: u64 = 1_200;

impl Replica {
    /// Ends the sleep, if there is one. Returns whether there was.
    pub(super) fn wake(&mut self, ctx: &ReplicaContext<'_>, sleeping: Option<Sleeping>) -> bool {
        let Some(Sleeping { sleep, .. }) = sleeping else { return false };
        self.raft.wake(&sleep, ctx.local.peering.time.agreed_ms());
        if let Some(leader) = &mut self.leader {
            leader.skip(sleep.ticks());
        }
        true
    }

    /// Falls asleep, unless some work needs ticks.
    pub(super) fn fall_asleep(&self, ctx: &ReplicaContext<'_>) {
        let Some(sleep) = self.raft.sleep() else { return };
        if self.wants_durability || self.paused_ticks > 0 || self.range_to_fetch(ctx).is_some() {
            return;
        }
        let alarm = match &self.leader {
            Some(leader) => leader.alarm(ctx),
            None => Some(Alarm { ticks: 2 * SLEEP_TICKS_MAX, time_ms: u64::MAX }),
        };
        let ticks_max = if self.dirty_since.is_some() { AGE_TICKS_MAX } else { u32::MAX };
        let alarm = alarm.map(|alarm| Alarm { ticks: alarm.ticks.min(ticks_max), ..alarm });
        ctx.shard.queues.lock().sleeping = alarm.map(|alarm| Sleeping { sleep, alarm, epoch: self.epoch });
    }
}
