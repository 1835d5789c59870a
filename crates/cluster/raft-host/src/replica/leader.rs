//! The leader of a shard: the state that exists only while this replica serves requests in one term, with its begin and its end.
//!
//! `dispatch` chooses its jobs, `propose` runs them, and `chores` adds its own changes.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use slipring_model::{EventClass, Moment, Position, record_name};
use slipring_raft::Raft;
use slipring_replica::locks::Target;
use slipring_replica::{Proposed, changes};
use slipring_service::keyspace::Waiter;
use slipring_service::{Cell, KeyEvent};
use slipring_tasks::warn_limited;

use super::apply::run_again;
use super::chores::Chores;
use super::eviction;
use super::in_flight::{InFlight, PostCommit};
use super::ledger::Ledger;
use super::new_ttls::NewTtls;
use super::own_log::OwnLog;
use super::pages::checksum_of;
use super::recount::Recount;
use super::sleep::{EXPIRY_MARGIN_MS, SLEEP_TICKS_MAX};
use super::time::LeaderTime;
use super::upkeep::Upkeep;
use super::watched_keys::RecentDeletions;
use super::{Replica, ReplicaContext};
use crate::job::Answers;
use crate::lead_observer::LeadObserver;
use crate::message::{Body, RangeChecksum};
use crate::queues::{Alarm, LeaderId, Proof};
use crate::waiters::Waiters;

/// A bucket compares one page with its followers, by checksum, once in this many ticks.
const TICKS_PER_CHECKSUM: u32 = 10;

pub(super) struct Leader {
    pub(super) term: u64,
    pub(super) time: LeaderTime,
    pub(super) deletions: RecentDeletions,
    pub(super) in_flight: InFlight,
    pub(super) ledger: Ledger,
    pub(super) chores: Chores,
    pub(super) has_proposed_split: bool,
    /// The position at which the next checksum begins.
    compared: Position,
    /// Whether the last checksum has reached the end of the shard, and no entry has followed it.
    pub(super) has_compared_all: bool,
    pub(super) waiters: Waiters,
    pub(super) observer: Option<Box<dyn LeadObserver>>,
    /// The ticks since the last checksum.
    ticks: u32,
}

impl Replica {
    /// # Panics
    /// This replica does not lead, or has a leader of another term.
    #[inline]
    pub(super) fn leader_and_log(&mut self) -> (&mut Leader, OwnLog<'_>) {
        let leader = self.leader.as_mut().expect("only a leader proposes");
        assert_eq!(leader.term, self.raft.vote().term, "a leader serves only in its own term");
        let log = OwnLog {
            raft: &mut self.raft,
            effects: &mut self.effects,
            table: &self.table,
            unmigrated: &mut self.census.unmigrated,
            uses_leases: self.uses_leases,
            page_cache_bytes: self.page_cache_bytes,
        };
        (leader, log)
    }

    /// Begins or ends the service of requests, as the machine's role says.
    #[inline]
    pub(super) fn follow_role(&mut self, ctx: &ReplicaContext<'_>, answers: &mut Answers<'_>) {
        let term = self.raft.leads_since().filter(|_| !self.has_split()).map(|_| self.raft.vote().term);
        if term != self.leader.as_ref().map(|leader| leader.term) {
            self.change_role(ctx, term, answers);
        }
    }

    #[cold]
    fn change_role(&mut self, ctx: &ReplicaContext<'_>, term: Option<u64>, answers: &mut Answers<'_>) {
        let (shard, me) = (ctx.shard, ctx.local.me);
        if self.leader.take().is_some() {
            self.table.end_lead();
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
        let Some(term) = term else { return };
        let mut in_flight = InFlight::new(&self.table);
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
        self.leader = Some(Leader {
            term,
            has_proposed_split: false,
            time: self.resume_time(ctx),
            deletions: known.unwrap_or_else(|| RecentDeletions::new(revision, shard.id.of)),
            in_flight,
            ledger,
            chores: Chores { upkeep, limiter: None, recount, new_ttls: NewTtls::new(shard.id.of) },
            compared: *ctx.range().start(),
            has_compared_all: false,
            waiters: Waiters::new(shard.host.requests().clients.budget.waiters().clone()),
            observer: shard.host.observe_lead.get().and_then(|observe| observe(ctx.bucket.id, ctx.range())),
            ticks: 0,
        });
        let commit = self.raft.commit();
        shard.follow(LeaderId { node: me, term }, commit);
        for node in ctx.view.layout.nodes().keys().filter(|node| **node != me) {
            ctx.send(*node, &Body::Leads { term, commit });
        }
    }

    pub(super) fn tick_leader(&mut self, ctx: &ReplicaContext<'_>) {
        let Some(leader) = &mut self.leader else { return };
        leader.time.steer(ctx, &self.raft);
        leader.chores.upkeep.tick();
        leader.waiters.tick();
        leader.in_flight.shrink();
        leader.chores.recount.iter_mut().for_each(Recount::tick);
        leader.ledger.tick(ctx, &mut leader.in_flight.locks);
        leader.ticks += 1;
        if leader.ticks_to_sum(ctx) > 0 {
            return;
        }
        leader.ticks = 0;
        // The scan below would checkpoint too, and meets the same error. But instruction counts leave out the scan.
        drop(self.table.checkpoint());
        let (from, range) = (leader.compared, ctx.range());
        // The bucket notes the damage, and this replica repairs it once another replica leads.
        let Ok(page) = ctx.bucket.brief_page(from..=*range.end()) else {
            return leader.compared = *range.start();
        };
        leader.compared = page.next.unwrap_or(*range.start());
        leader.has_compared_all = page.next.is_none();
        let to = page.next.map_or(*range.end(), |next| Position(next.0 - 1));
        let is_bare = |record: &[u8]| Cell::decode(record).is_ok_and(|cell| cell.is_bare());
        if page.records.iter().any(|(name, record)| !record_name::is_key(name) || is_bare(record)) {
            leader.chores.upkeep.begin_gc_scan(from);
        }
        let sum = Body::Checksum(RangeChecksum {
            applied: self.raft.applied().0.index,
            from,
            to,
            sum: checksum_of(&page),
        });
        for node in self.raft.followers() {
            ctx.send(node, &sum);
        }
    }
}

impl Leader {
    /// Follows the applied entries, the released locks, and the keys whose waiters have had their turn.
    #[inline]
    pub(super) fn follow_locks(&mut self, ctx: &ReplicaContext<'_>, raft: &Raft) {
        if self.waiters.take_freed_key() {
            ctx.shard.queues.lock().unpark_contenders();
        }
        if !self.in_flight.has_locks && ctx.shard.id.of == 1 {
            return;
        }
        let locks = &mut self.in_flight.locks;
        locks.note_applied(raft.applied().1.revision);
        let is_unsettled = locks.is_unapplied(Target::Shard) || self.ledger.has_prepared_by(Moment(u64::MAX));
        ctx.shard.is_unsettled.store(is_unsettled, Ordering::Release);
        if !locks.take_released() {
            return;
        }
        ctx.shard.host.metrics.wounds.inc_by(locks.take_wounded());
        ctx.shard.queues.lock().unpark_contenders();
    }

    /// Answers the jobs of confirmed rounds. Returns whether there were any.
    pub(super) fn answer_confirmed(
        &self,
        ctx: &ReplicaContext<'_>,
        raft: &Raft,
        answers: &mut Answers<'_>,
    ) -> bool {
        assert_eq!(self.term, raft.vote().term, "a round confirms reads only in its own term");
        let is_confirmed = |proof: &Proof| matches!(proof, Proof::ReadIndex { round, seen, .. } if *round <= raft.confirmed() && *seen <= raft.applied().0.index);
        let mut has_any = false;
        while let Some((_, jobs)) = ctx.shard.take_ran(is_confirmed) {
            has_any = true;
            for job in jobs {
                answers.give(job, Ok(()));
            }
        }
        has_any
    }

    /// The next work of an idle leader. `None` if it has work now.
    pub(super) fn alarm(&self, ctx: &ReplicaContext<'_>) -> Option<Alarm> {
        if !self.chores.upkeep.is_idle()
            || !self.waiters.is_empty()
            || !self.ledger.is_empty()
            || self.chores.recount.is_some()
            || self.time.may_lag()
            || self.chores.has_size_to_report(ctx)
        {
            return None;
        }
        let to_sum = if self.has_compared_all { u32::MAX } else { self.ticks_to_sum(ctx).saturating_sub(1) };
        let expiry_ms =
            ctx.bucket.next_expiry_ms(&ctx.range()).min(self.chores.upkeep.next_field_expiry_ms());
        let time_ms = expiry_ms.saturating_sub(EXPIRY_MARGIN_MS);
        Some(Alarm { ticks: to_sum.min(SLEEP_TICKS_MAX), time_ms })
    }

    pub(super) fn is_upkeep_due(&self) -> bool {
        self.chores.upkeep.is_due() && !self.in_flight.has_upkeep()
    }

    /// Notes the ticks of a sleep.
    pub(super) fn skip(&mut self, ticks: u32) {
        self.ticks = self.ticks.saturating_add(ticks);
    }

    fn ticks_to_sum(&self, ctx: &ReplicaContext<'_>) -> u32 {
        (TICKS_PER_CHECKSUM * u32::from(ctx.shard.id.of)).saturating_sub(self.ticks)
    }

    /// Notes the waiters of a proposal, and wakes those of its changed keys. Their next requests run after its entry, so they need not
    /// wait for the commit.
    pub(super) fn wake_for(&mut self, ctx: &ReplicaContext<'_>, proposed: &mut Proposed) {
        proposed.retried.drain(..).for_each(|waiter| self.waiters.end_turn(&waiter));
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
            true => ctx.shard.wake_client(waiter.number, name),
            false => host.send(
                waiter.node,
                ctx.shard.id,
                &Body::Wake { number: waiter.number, name: name.clone() },
            ),
        };
        if !has_value {
            self.waiters.end_turns_at(name);
        }
        // If a waiter is gone, the next one takes its place.
        let mut has_missed_one = true;
        while std::mem::take(&mut has_missed_one) {
            for waiter in self.waiters.take_woken(name, has_value) {
                if !reaches(&waiter) {
                    has_missed_one = true;
                } else if has_value {
                    self.waiters.begin_turn(waiter, name);
                }
            }
        }
    }

    /// Lets all waiters ask again.
    pub(super) fn wake_all(&mut self, ctx: &ReplicaContext<'_>) {
        while let Some(name) = self.waiters.first_name() {
            self.wake(ctx, &name, true);
        }
    }

    /// Plans the sweeps for an applied entry, and publishes the events of the keys and fields that it has removed.
    pub(super) fn follow_commit(&mut self, ctx: &ReplicaContext<'_>, post_commit: PostCommit) {
        self.chores.upkeep.plan_sweeps(&post_commit.cleared);
        let selected = ctx.view.layout.key_events();
        let database = ctx.view.layout.databases().number_of(ctx.bucket.id);
        eviction::publish(ctx, post_commit.evicted);
        ctx.local.expired_keys.inc_by(post_commit.expired.len() as u64);
        for name in post_commit.expired.into_iter().filter(|_| selected.has(EventClass::Expired)) {
            let key = Bytes::copy_from_slice(&record_name::key_of(&name));
            let event = KeyEvent { key, class: EventClass::Expired, name: "expired" };
            ctx.local.events.happened(selected, database, &event);
        }
        for event in post_commit.events.into_iter().filter(|event| selected.has(event.class)) {
            ctx.local.events.happened(selected, database, &event);
        }
    }
}
