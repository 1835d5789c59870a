//! Connects the clock of a shard with the agreed time, the proposals and the log.
//!
//! The time of an entry is the clock's time, unless a transaction or the [seen time](crate::seen_time) needs a later time. The entry
//! then records how far it is ahead of the clock, so that no TTL ends early.
//!
//! Invariant: an entry with a lease carries the lag of the clock that has granted it, so every later leader knows that lag.

use std::sync::atomic::Ordering;

use slipring_model::{Moment, Room, planted};
use slipring_raft::{Body, ClockNote, Raft, Totals};
use slipring_replica::Proposed;
use slipring_requests::LocalNode;
use slipring_service::Context;

use super::{Replica, ReplicaContext};
use crate::clock::ShardClock;
use crate::seen_time::LEAD_MS_MAX;

/// An idle shard repeats its lag at this interval, for replicas whose log has begun again.
const LAG_INTERVAL_MS: u64 = 1_000;

/// The time in the last entry with changes, and the moment at which the replica received that entry.
#[derive(Clone, Copy)]
pub(super) struct HeardTime {
    pub(super) time_ms: u64,
    pub(super) at: Moment,
}

/// A leader's shard clock, and what the log says about it.
pub(super) struct LeaderTime {
    clock: ShardClock,
    /// The clock's reading at the last entry with changes.
    last_ms: u64,
    /// Whether the last entry with changes carries a lag.
    is_lag_logged: bool,
}

impl Replica {
    /// Continues the time of the last leader.
    pub(super) fn resume_time(&mut self, ctx: &ReplicaContext<'_>) -> LeaderTime {
        let time_ms = self.raft.log().totals().time_ms;
        ctx.shard.host.seen_time.note(ctx.local, time_ms);
        let heard = self.heard_time.filter(|heard| heard.time_ms == time_ms);
        let at = heard.map_or_else(|| ctx.local.now(), |heard| heard.at);
        let ClockNote { lag, lead_ms } = self.logged_clock(ctx).unwrap_or_default();
        let last_ms = time_ms.saturating_sub(lead_ms);
        LeaderTime { clock: ShardClock::resume(last_ms, at, lag), last_ms, is_lag_logged: lag.is_some() }
    }

    fn logged_clock(&mut self, ctx: &ReplicaContext<'_>) -> Option<ClockNote> {
        for index in (self.raft.log().base().index + 1..=self.raft.log().last().index).rev() {
            if let Body::Changes { notes, .. } = self.entry(ctx, index)?.body {
                return Some(notes.clock);
            }
        }
        None
    }
}

impl LeaderTime {
    /// Steers the clock. Returns whether the leader knows the time well enough to run jobs.
    pub(super) fn steer(&mut self, ctx: &ReplicaContext<'_>, raft: &Raft) -> bool {
        let clock = &mut self.clock;
        let time = &ctx.local.peering.time;
        let judgement = time.judgement();
        let now = ctx.tick.now;
        if !judgement.possible_us.is_empty() {
            clock.steer(now, &judgement.possible_us);
        } else if raft.log().voters().members.len() == 1 {
            clock.steer(now, &[time.offset_us()]);
        } else {
            // This node's clock may be hours ahead. The nodes that have elected this leader will report their clocks within a second.
            return false;
        }
        let lag_ms = time.agreed_ms_at(now).saturating_sub(clock.time_ms(now));
        ctx.shard.lag_ms.store(lag_ms, Ordering::Relaxed);
        true
    }

    /// The context of a proposal that runs on the state with these totals. `now` must be after the arrival of its jobs, or a TTL
    /// could begin before its command.
    pub(super) fn context(
        &self,
        ctx: &ReplicaContext<'_>,
        now: Moment,
        totals: Totals,
        is_of_reads: bool,
    ) -> Context {
        let peering = &ctx.local.peering;
        let mut now_ms = self.clock.time_ms(now);
        if self.last_ms.saturating_sub(now_ms) < LEAD_MS_MAX {
            now_ms = now_ms.max(self.last_ms);
        }
        // Planted bug: a read of a strong bucket says "expired" by the leader's own clock, and the log does not have it.
        if is_of_reads && planted("ExpireWithoutEntry") {
            now_ms = peering.time.wall_ms();
        }
        let random = (totals.revision ^ peering.own.boot).wrapping_add(now.0 << 20);
        Context { random, ..LocalNode::context_at(now_ms, &ctx.bucket.policy) }
    }

    /// Whether a proposal of writes at this time needs an entry even without changes, to repeat the lag or to end it.
    pub(super) fn must_log_lag(&self, ctx: &ReplicaContext<'_>, now_ms: u64) -> bool {
        self.is_lag_logged
            && now_ms.abs_diff(self.last_ms) >= LAG_INTERVAL_MS
            && ctx.disk().room(0) == Room::Ample
            && ctx.room_of_others() == Room::Ample
    }

    /// Whether the clock, or the log's note of it, may be behind the agreed time.
    pub(super) fn may_lag(&self) -> bool {
        self.is_lag_logged || self.clock.may_lag()
    }

    /// Notes the leases in the next entry, and returns its clock note. The proposal ran at `now_ms`, and the entry gets `time_ms`.
    pub(super) fn note(&mut self, proposed: &Proposed, now_ms: u64, time_ms: u64) -> ClockNote {
        self.last_ms = now_ms;
        if self.clock.may_lag()
            && let Some(until_ms) = proposed.last_deadline_ms()
        {
            self.clock.grant(until_ms);
        }
        self.is_lag_logged = self.clock.lag().is_some();
        ClockNote { lag: self.clock.lag(), lead_ms: time_ms.saturating_sub(now_ms) }
    }
}

/// The time of the entry that follows one at `last_ms`, and whose jobs need `least_ms`: a hybrid logical clock.
#[inline]
pub(super) fn entry_time_ms(ctx: &ReplicaContext<'_>, now_ms: u64, last_ms: u64, least_ms: u64) -> u64 {
    let needed = [last_ms, least_ms, ctx.shard.host.seen_time.get_ms()];
    if needed.iter().all(|time_ms| *time_ms <= now_ms) {
        return now_ms;
    }
    // A time that is far ahead comes from a wrong clock, and must not spread to all shards.
    let limit_ms = now_ms.max(ctx.local.peering.time.agreed_ms()) + LEAD_MS_MAX;
    needed.into_iter().filter(|time_ms| *time_ms < limit_ms).fold(now_ms, u64::max)
}
