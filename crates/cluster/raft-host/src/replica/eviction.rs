//! A leader keeps its shard within the size limit of the bucket. Eviction is a write of the leader, like expiry.
//!
//! `evictor` chooses and removes keys, from the sample in `pool`. [`sizes`](crate::sizes) divides the work among the shards.
//! This file ties them to the proposals and the ticks.
//!
//! Invariants: no client learns of an eviction before its entry is applied. A shard that is unsure of its size underestimates it,
//! because an eviction cannot be undone.

mod evictor;
mod pool;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use slipring_model::bucket::SizeLimit;
use slipring_model::{EventClass, Moment, record_name};
use slipring_replica::{Proposal, Proposed};
use slipring_ring::SplitStage;
use slipring_service::KeyEvent;
use slipring_tasks::warn_limited;

use super::chores::Chores;
use super::ledger::Ledger;
use super::recount::Recount;
use super::{Replica, ReplicaContext};
use crate::message::{Body, ShardSize};
use crate::sizes::{ONE_ORDER_LEVEL, SizeReport, limit_of};
use evictor::{Evictor, Fill};

/// A leader repeats an unchanged size after this time, for nodes that have missed it.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A shard counts as empty for the others once it has had a backlog of garbage at this many ticks in a row.
const BACKLOG_TICKS: u32 = 3;

/// The state of a leader whose bucket has a limit.
pub(super) struct Limiter {
    evictor: Evictor,
    /// The last report sent to the other nodes.
    reported: Option<(SizeReport, Moment)>,
    /// Whether the size may have changed since the last report.
    has_news: bool,
    /// The consecutive ticks at which the shard may have had a backlog of garbage.
    backlog_ticks: u32,
    /// The revision of the last flush mark that it has noted.
    flushed_until: u64,
}

impl Chores {
    /// Prepares a proposal of writes for the limit, after its upkeep and before its requests. It builds on a shard of `bytes`.
    pub(super) fn enforce_limit(
        &mut self,
        ctx: &ReplicaContext<'_>,
        proposal: &mut Proposal<'_>,
        ledger: &Ledger,
        bytes: u64,
        applied_revision: u64,
    ) {
        let Some(limit) = self.follow_limit(ctx) else { return };
        let bytes = self.bytes_under_limit(bytes, ledger);
        let Some(Limiter { evictor, .. }) = &mut self.limiter else { return };
        // A conversion that is about to switch would not copy the deletions any more, and its barrier must not wait.
        if ctx.bucket.capture.check_unsealed().is_err() {
            return self.upkeep.hold_for_eviction(false);
        }
        // Eviction waits for a new leader's search for garbage, so that search must not take a tick for each piece.
        if self.upkeep.hurry_search() {
            ctx.shard.wake_replica();
        }
        let limit = ctx.shard.host.sizes.shared_limit(&ctx.view.layout, ctx.shard.id, limit);
        let fill = Fill { bytes, applied_revision, limit: &limit };
        if let Err(error) = evictor.run(proposal, &mut self.upkeep, fill) {
            warn_limited!(bucket = %ctx.bucket.name, %error, "keys could not be evicted");
        }
    }
}

impl Replica {
    /// Tells the other shards under the same limit the size and the bands of this one. Call it at each tick.
    pub(super) fn report_size(&mut self, ctx: &ReplicaContext<'_>) {
        let host = &ctx.shard.host;
        let bytes = self.raft.applied().1.bytes;
        let is_pending = self.has_pending_proposal();
        let Some(leader) = &mut self.leader else {
            // An outdated size would make the shards that this node leads evict too much.
            let is_current =
                self.raft.leader().is_some() && self.raft.applied().0.index >= ctx.shard.heard().index;
            // The estimated size with which a half begins would also make them evict too much.
            let is_new_half = ctx.view.layout.split_stage(ctx.shard.id.bucket) == Some(SplitStage::Doubled);
            if is_current && !is_new_half && limit_of(&ctx.view.layout, ctx.shard.id.bucket).is_some() {
                host.sizes.assume(ctx.shard.id, bytes);
            }
            return;
        };
        leader.chores.follow_limit(ctx);
        // An entry in flight may have ended a count or a transaction, and the applied size does not show that yet.
        let bytes =
            leader.chores.bytes_under_limit(bytes.min(self.raft.log().totals().bytes), &leader.ledger);
        let Some(limiter) = &mut leader.chores.limiter else { return };
        limiter.backlog_ticks =
            if leader.chores.upkeep.may_have_backlog() { limiter.backlog_ticks.saturating_add(1) } else { 0 };
        limiter.has_news = is_pending || limiter.backlog_ticks > 0;
        limiter.evictor.tick();
        let is_stuck = limiter.evictor.is_stuck();
        let report = match limiter.backlog_ticks {
            0 => limiter.evictor.report(bytes),
            // Most backlogs are gone in a moment, and the last report serves until then.
            1..BACKLOG_TICKS => return,
            // All its bytes may be garbage, for which no other shard may evict. This shard does not grow while its upkeep is behind.
            _ => SizeReport { size: ShardSize { bytes: 0, is_stuck }, bands: None },
        };
        let now = ctx.local.now();
        host.sizes.note(ctx.shard.id, report.clone());
        if limiter
            .reported
            .as_ref()
            .is_some_and(|(last, at)| *last == report && now.since(*at) < REPORT_INTERVAL)
        {
            return;
        }
        let message = if ctx.view.layout.has_used(ONE_ORDER_LEVEL) {
            Body::RankedSize(report.size, report.bands.as_deref().map(<[_]>::to_vec))
        } else {
            Body::Size(report.size)
        };
        limiter.reported = Some((report, now));
        for node in ctx.view.layout.nodes().keys().filter(|node| **node != ctx.local.me) {
            ctx.send(*node, &message);
        }
    }
}

impl Chores {
    /// Begins, changes or ends the limiter, as the layout says. Returns the limit.
    fn follow_limit(&mut self, ctx: &ReplicaContext<'_>) -> Option<SizeLimit> {
        let limit = limit_of(&ctx.view.layout, ctx.shard.id.bucket);
        let policy = limit.map(|limit| limit.eviction);
        if self.limiter.as_ref().map(|limiter| limiter.evictor.policy()) != policy {
            self.upkeep.hold_for_eviction(false);
            self.limiter = policy.map(|policy| Limiter {
                evictor: Evictor::new(policy, ctx.bucket, ctx.shard.id),
                reported: None,
                has_news: true,
                backlog_ticks: 0,
                flushed_until: 0,
            });
        }
        limit
    }

    /// The part of the shard's bytes that counts against the limit.
    fn bytes_under_limit(&self, bytes: u64, ledger: &Ledger) -> u64 {
        // After a split, `bytes` is an estimate, and the other half may have nearly all of them.
        self.recount.as_ref().map_or(bytes, Recount::bytes).saturating_sub(ledger.exempt_bytes())
    }

    /// Notes the changes of a finished proposal, whether or not it becomes an entry. Returns whether the next
    /// proposal must wait until all entries are applied.
    pub(super) fn note_for_limit(&mut self, proposed: &Proposed) -> bool {
        let Some(limiter) = &mut self.limiter else { return false };
        limiter.evictor.note(proposed, &mut self.upkeep);
        limiter.has_news |= !proposed.changes.is_empty();
        let has_flushed = proposed.flushed_until > limiter.flushed_until;
        limiter.flushed_until = limiter.flushed_until.max(proposed.flushed_until);
        // Upkeep must meet new garbage before the next decision, and finds it only among the stored records.
        let has_garbage = has_flushed || !proposed.cleared.is_empty() || !proposed.detached.is_empty();
        if has_garbage {
            self.upkeep.tick();
        }
        has_garbage
    }

    /// Whether the leader needs a tick to report its size.
    pub(super) fn has_size_to_report(&self, ctx: &ReplicaContext<'_>) -> bool {
        match &self.limiter {
            Some(Limiter { evictor, reported, has_news, .. }) => {
                let is_outdated = |(last, _): &(SizeReport, Moment)| {
                    last.size.is_stuck != evictor.is_stuck() || last.bands.as_deref() != evictor.bands()
                };
                *has_news || reported.as_ref().is_none_or(is_outdated)
            }
            None => limit_of(&ctx.view.layout, ctx.shard.id.bucket).is_some(),
        }
    }
}

/// Counts the keys that an applied entry has evicted, and publishes their events.
pub(super) fn publish(ctx: &ReplicaContext<'_>, evicted: Vec<Bytes>) {
    if evicted.is_empty() {
        return;
    }
    ctx.local.evicted_keys.inc_by(evicted.len() as u64);
    ctx.local.bucket_counters.of(ctx.bucket.id).add_evicted(evicted.len() as u64);
    let selected = ctx.view.layout.key_events();
    let database = ctx.view.layout.databases().number_of(ctx.bucket.id);
    for name in evicted.iter().filter(|_| selected.has(EventClass::Evicted)) {
        let key = Bytes::copy_from_slice(&record_name::key_of(name));
        ctx.local.events.happened(
            selected,
            database,
            &KeyEvent { key, class: EventClass::Evicted, name: "evicted" },
        );
    }
}
