//! The state of a leader that serves requests, and its work besides them: expiry, dead cells, and sums for its followers.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use slipring_model::{Error, EventClass, Position, limits, planted, record_name};
use slipring_replica::{Proposal, Proposed, changes};
use slipring_service::keyspace::Waiter;
use slipring_service::{Cell, KeyEvent};
use slipring_tasks::warn_limited;

use super::apply::run_again;
use super::eviction::{self, Limiter};
use super::in_flight::{InFlight, Sequel};
use super::ledger::Ledger;
use super::new_ttls::NewTtls;
use super::pages::sum_of;
use super::recount::Recount;
use super::sleep::{EXPIRY_MARGIN_MS, SLEEP_TICKS_MAX};
use super::time::LeaderTime;
use super::upkeep::Upkeep;
use super::watched_keys::RecentDeletions;
use super::{Replica, ReplicaContext};
use crate::job::Answers;
use crate::message::{Body, Sum};
use crate::queues::{Alarm, Leader, Proof};
use crate::waiters::Waiters;

/// A bucket compares one page in so many ticks.
const TICKS_PER_SUM: u32 = 10;
/// The lead of the agreed time over the time at which values may be dropped, in milliseconds.
const DROP_MARGIN_MS: u64 = 2_000;

pub(super) struct Leading {
    pub(super) term: u64,
    pub(super) time: LeaderTime,
    pub(super) deletions: RecentDeletions,
    pub(super) upkeep: Upkeep,
    pub(super) in_flight: InFlight,
    pub(super) ledger: Ledger,
    /// Present while the bucket has a size limit.
    pub(super) limiter: Option<Limiter>,
    /// Present while the size of the shard is an estimate.
    pub(super) recount: Option<Recount>,
    pub(super) has_proposed_split: bool,
    new_ttls: NewTtls,
    /// The position of the next sum.
    compared: Position,
    /// Whether the last sum has reached the end of the shard, and no entry has followed it.
    has_compared_all: bool,
    waiters: Waiters,
    /// The ticks since the last sum.
    ticks: u32,
}

impl Replica {
    /// Begins or ends the service of requests, as the machine's role says.
    pub(super) fn follow_role(&mut self, ctx: &ReplicaContext<'_>, answers: &mut Answers<'_>) {
        let (shard, me) = (ctx.shard, ctx.local.me);
        let term = self.raft.leads_since().filter(|_| !self.has_split()).map(|_| self.raft.vote().term);
        if self.leading.take_if(|leading| Some(leading.term) != term).is_some() {
            ctx.bucket.forget_orders(&ctx.range());
            *shard.migration.lock() = None;
            shard.lag_ms.store(0, Ordering::Relaxed);
            shard.is_unsettled.store(false, Ordering::Release);
            shard.is_uncounted.store(false, Ordering::Relaxed);
            let mut queues = shard.queues.lock();
            queues.lose(me, answers);
            let unconfirmed = queues.take_ran(|proof| matches!(proof, Proof::ReadIndex { .. }));
            drop(queues);
            run_again(ctx, unconfirmed.into_iter().flat_map(|(_, jobs)| jobs).collect(), answers);
        }
        let Some(term) = term.filter(|_| self.leading.is_none()) else { return };
        let mut in_flight = InFlight::default();
        let ledger = match Ledger::load(ctx, self.raft.is_only_voter(), &mut in_flight.locks) {
            Ok(ledger) => ledger,
            // The next tick sees the damage, and hands the lead over.
            Err(error) => {
                return warn_limited!(shard = %shard.id, %error, "a new leader cannot read its prepared transactions");
            }
        };
        shard.is_unsettled.store(!ledger.is_empty(), Ordering::Release);
        tracing::info!(bucket = %ctx.bucket.name, shard = shard.id.number, term, "this node leads a shard");
        shard.host.metrics.elections.inc();
        let mut upkeep = Upkeep::of_new_leader(*ctx.range().start());
        upkeep.plan_freeing(self.detached.iter().cloned());
        let recount = ledger.is_uncounted().then(|| Recount::new(*ctx.range().start()));
        shard.is_uncounted.store(recount.is_some(), Ordering::Relaxed);
        let revision = self.raft.applied().1.revision;
        let known = self.applied_deletions.clone().filter(|deletions| deletions.end_at(revision));
        self.leading = Some(Leading {
            term,
            recount,
            has_proposed_split: false,
            time: self.resume_time(ctx),
            deletions: known.unwrap_or_else(|| RecentDeletions::new(revision, shard.id.of)),
            upkeep,
            in_flight,
            ledger,
            limiter: None,
            new_ttls: NewTtls::new(shard.id.of),
            compared: *ctx.range().start(),
            has_compared_all: false,
            waiters: Waiters::new(shard.host.requests().clients.budget.waiters().clone()),
            ticks: 0,
        });
        if let Some((leading, uses)) = self.leading.as_mut().zip(self.inherited_uses.take()) {
            leading.inherit_uses(ctx, uses);
        }
        let commit = self.raft.commit();
        shard.follow(Leader { node: me, term }, commit);
        for node in ctx.view.layout.nodes().keys().filter(|node| **node != me) {
            shard.host.send(*node, shard.id, &Body::Leads { term, commit });
        }
    }

    /// Answers the jobs of confirmed rounds. Returns whether there were any.
    pub(super) fn answer_confirmed(&self, ctx: &ReplicaContext<'_>, answers: &mut Answers<'_>) -> bool {
        if self.leading.is_none() {
            return false;
        }
        let confirmed = self.raft.confirmed();
        let applied = self.raft.applied().0.index;
        let due = ctx
            .shard
            .queues
            .lock()
            .take_ran(|proof| matches!(proof, Proof::ReadIndex { round, seen, .. } if *round <= confirmed && *seen <= applied));
        let has_any = !due.is_empty();
        due.into_iter().flat_map(|(_, jobs)| jobs).for_each(|job| answers.give(job, Ok(())));
        has_any
    }

    pub(super) fn tick_leader(&mut self, ctx: &ReplicaContext<'_>) {
        let Some(leading) = &mut self.leading else { return };
        leading.upkeep.tick();
        leading.waiters.tick();
        leading.recount.iter_mut().for_each(Recount::tick);
        leading.ledger.tick(ctx, &mut leading.in_flight.locks);
        leading.ticks += 1;
        if leading.ticks_to_sum(ctx) > 0 {
            return;
        }
        leading.ticks = 0;
        let (from, range) = (leading.compared, ctx.range());
        // The bucket notes damage, and this replica repairs it once another one leads.
        let Ok(page) = ctx.bucket.brief_page(from..=*range.end()) else {
            return leading.compared = *range.start();
        };
        leading.compared = page.next.unwrap_or(*range.start());
        leading.has_compared_all = page.next.is_none();
        let to = page.next.map_or(*range.end(), |next| Position(next.0 - 1));
        let is_bare = |record: &[u8]| Cell::decode(record).is_ok_and(|cell| cell.is_bare());
        if page.records.iter().any(|(name, record)| !record_name::is_key(name) || is_bare(record)) {
            leading.upkeep.patrol_from(from);
        }
        let sum = Body::Sum(Sum { applied: self.raft.applied().0.index, from, to, sum: sum_of(&page) });
        self.raft.followers().for_each(|node| _ = ctx.shard.host.send(node, ctx.shard.id, &sum));
    }
}

impl Leading {
    /// The next work of an idle leader. `None` if it has work now.
    pub(super) fn alarm(&self, ctx: &ReplicaContext<'_>) -> Option<Alarm> {
        if !self.upkeep.is_idle()
            || !self.waiters.is_empty()
            || !self.ledger.is_empty()
            || self.recount.is_some()
            || self.time.may_lag()
            || self.has_size_to_report(ctx)
        {
            return None;
        }
        let to_sum = if self.has_compared_all { u32::MAX } else { self.ticks_to_sum(ctx).saturating_sub(1) };
        let time_ms = ctx.bucket.next_expiry_ms(&ctx.range()).saturating_sub(EXPIRY_MARGIN_MS);
        Some(Alarm { ticks: to_sum.min(SLEEP_TICKS_MAX), time_ms })
    }

    pub(super) fn is_upkeep_due(&self) -> bool {
        self.upkeep.is_due() && !self.in_flight.has_upkeep()
    }

    /// Notes the ticks of a sleep.
    pub(super) fn skip(&mut self, ticks: u32) {
        self.ticks = self.ticks.saturating_add(ticks);
    }

    fn ticks_to_sum(&self, ctx: &ReplicaContext<'_>) -> u32 {
        (TICKS_PER_SUM * u32::from(ctx.shard.id.of)).saturating_sub(self.ticks)
    }

    /// Adds the removal of expired values and dead cells to a proposal.
    pub(super) fn upkeep(&mut self, ctx: &ReplicaContext<'_>, proposal: &mut Proposal<'_>, now_ms: u64) {
        let time = &ctx.local.peering.time;
        // Planted bug: a read of a strong bucket says "expired" by the leader's own clock, and the log does not have it.
        let expired_ms = match time.drop_ms().filter(|_| !planted("ExpireWithoutEntry")) {
            // A clock that only this node believes must not remove values that no client asks for.
            None => 0,
            // The time for dropping waits for a slow clock, which the shard's clock has left out.
            Some(_) if time.judgement().is_disputed => now_ms,
            Some(drop_ms) => now_ms.min(drop_ms + DROP_MARGIN_MS),
        };
        let flush_position = self.upkeep.flush_position();
        let removed = self.upkeep.run(ctx.bucket, &ctx.range(), proposal, expired_ms);
        // A piece without flushed keys has no entry, whose commit would bring the next one.
        if self.upkeep.flush_position() != flush_position {
            ctx.shard.wake_replica.notify_one();
        }
        if let Err(error) = removed.and(self.expire_new_ttls(ctx, proposal)) {
            warn_limited!(bucket = %ctx.bucket.name, %error, "expired values or dead cells could not be removed");
        }
    }

    fn expire_new_ttls(
        &mut self,
        ctx: &ReplicaContext<'_>,
        proposal: &mut Proposal<'_>,
    ) -> Result<(), Error> {
        if !doubts_own_clock(ctx) {
            self.new_ttls.clear();
        }
        for _ in 0..limits::PAGE_RECORDS_MAX {
            let Some(name) = self.new_ttls.take_due(proposal.now_ms()) else { return Ok(()) };
            proposal.expire(&name)?;
        }
        // The next proposal removes the rest.
        self.upkeep.tick();
        Ok(())
    }

    /// Notes the changes of the next entry.
    pub(super) fn note(&mut self, ctx: &ReplicaContext<'_>, proposed: &Proposed, now_ms: u64) {
        let restore = ctx.view.layout.backups().restores.get(&ctx.bucket.id);
        let is_target = ctx.view.layout.conversions().of_target(ctx.bucket.id).is_some();
        // The deadlines in a backup or a conversion come from another clock.
        if doubts_own_clock(ctx) && !is_target && restore.is_none_or(|restore| restore.is_served) {
            self.new_ttls.note(proposed, now_ms);
        }
        self.deletions.note(&proposed.changes, proposed.revision);
        self.upkeep.note(proposed);
        self.has_compared_all = false;
    }

    /// Notes the waiters of a proposal, and wakes those of its changed keys. Their next requests run after its entry, so they need not
    /// wait for the commit.
    pub(super) fn wake_for(&mut self, ctx: &ReplicaContext<'_>, proposed: &mut Proposed) {
        proposed.waits.drain(..).for_each(|wait| self.waiters.add(wait));
        if self.waiters.is_empty() {
            return;
        }
        for change in changes::each(&proposed.changes).filter(changes::Changed::changes_key) {
            self.wake(ctx, &Bytes::copy_from_slice(change.name), change.has_value());
        }
    }

    pub(super) fn wake(&mut self, ctx: &ReplicaContext<'_>, name: &Bytes, has_value: bool) {
        let host = &ctx.shard.host;
        let reaches = |waiter: &Waiter| match waiter.node == ctx.local.me {
            true => host.wake_ups.wake(waiter.number, name),
            false => host.send(
                waiter.node,
                ctx.shard.id,
                &Body::Wake { number: waiter.number, name: name.clone() },
            ),
        };
        // If a waiter is gone, the next one takes its place.
        while self.waiters.take_woken(name, has_value).iter().filter(|waiter| !reaches(waiter)).count() > 0 {}
    }

    /// Lets all waiters ask again.
    pub(super) fn wake_all(&mut self, ctx: &ReplicaContext<'_>) {
        while let Some(name) = self.waiters.first_name() {
            self.wake(ctx, &name, true);
        }
    }

    /// Plans the sweeps for an applied entry, and publishes the events of the keys and fields that it has removed.
    pub(super) fn follow_commit(&mut self, ctx: &ReplicaContext<'_>, sequel: Sequel) {
        self.upkeep.plan_sweeps(&sequel.cleared);
        let selected = ctx.view.layout.key_events();
        let database = ctx.view.layout.databases().number_of(ctx.bucket.id);
        eviction::publish(ctx, sequel.evicted);
        ctx.local.expired_keys.inc_by(sequel.expired.len() as u64);
        for name in sequel.expired.into_iter().filter(|_| selected.has(EventClass::Expired)) {
            let key = Bytes::copy_from_slice(&record_name::key_of(&name));
            let event = KeyEvent { key, class: EventClass::Expired, name: "expired" };
            ctx.local.events.happened(selected, database, &event);
        }
        for event in sequel.events.into_iter().filter(|event| selected.has(event.class)) {
            ctx.local.events.happened(selected, database, &event);
        }
    }
}

/// Whether this is a single node after a restart or a step of its clock.
fn doubts_own_clock(ctx: &ReplicaContext<'_>) -> bool {
    ctx.view.layout.nodes().len() == 1 && ctx.local.peering.time.drop_ms().is_none()
}
