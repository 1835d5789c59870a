//! A replica of a shard: its Raft machine, its log on disk, and the records to which it applies entries.
//!
//! A step has two halves. The first takes all events that have arrived, applies committed entries, and lets a leader run the waiting
//! jobs. The driver then stores the effects, and the second half sends the messages. A step never waits for a sync.
//!
//! Invariant: no message leaves before its effects are stored. After a failed write the replica is closed, and opened again from
//! the disk, as after a crash.

mod admin_tasks;
mod apply;
mod census;
mod checkpoints;
mod chores;
mod conversion;
mod detached;
mod dispatch;
mod effects;
mod eviction;
mod field_expiry;
mod in_flight;
mod job_runner;
mod leader;
mod ledger;
mod lock_waits;
mod long_run;
mod memory;
mod migration;
mod new_ttls;
mod open;
mod own_log;
mod pages;
mod participant;
mod propose;
mod reads;
mod receipts;
mod recount;
mod recovery;
mod run_job;
mod shared_jobs;
mod sleep;
mod split;
mod time;
mod upkeep;
mod waiting_jobs;
mod watched_keys;

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use slipring_model::bucket::ReadMode;
use slipring_model::{Error, Moment, NodeId, PartitionId, Position, Room};
use slipring_raft::{DesiredVoters, Effect, Entry, Envelope, Health, Input, Message, Raft};
use slipring_replica::{BucketView, ShardState, ShardTable, View};
use slipring_requests::LocalNode;
use slipring_ring::NodeState;
use slipring_service::Cell;
use slipring_storage::Engine;
use slipring_tasks::LARGE_BYTES;
use slipring_wire::OwnShard;

use crate::job::Answers;
use crate::message::{Body, RangeChecksum};
use crate::outbox::Outbox;
use crate::queues::{Event, LeaderId};
use crate::shard::{Report, Shard};
use crate::store::{Applied, Batch, Census, Gap, Recovery, State, Store};
use crate::sync::{PendingSync, SyncKind};
use leader::Leader;
pub(crate) use long_run::{GRACE, STOP_PATIENCE, check_first_attempt, too_long};
pub(crate) use pages::{no_other_copy, overlap};
pub(crate) use recovery::salvage_entries;
pub(crate) use split::Inheritance;

/// An idle replica keeps the room for this many events.
const EVENTS_KEPT: usize = 8;

/// The shard of a replica, and the layout for one piece of its work.
pub(crate) struct ReplicaContext<'s> {
    pub(crate) shard: &'s Shard,
    pub(crate) local: &'s LocalNode,
    pub(crate) view: &'s View,
    known: &'s BucketView,
    pub(crate) bucket: &'s ShardState,
    tick: Tick<'s>,
}

/// What the replicas of one tick share.
#[derive(Clone, Copy)]
pub(crate) struct Tick<'t> {
    /// Absent for work outside of the driver.
    pub(crate) outbox: Option<&'t RefCell<Outbox>>,
    /// A moment shortly before the work. Events and jobs may have arrived since.
    pub(crate) now: Moment,
    /// Whether no other shard waits for this one.
    pub(crate) may_run_long: bool,
}

pub(crate) struct Replica {
    pub(crate) raft: Raft,
    store: Store,
    table: Arc<ShardTable>,
    table_share: usize,
    /// The time of the first applied entry since the last checkpoint by age. Checkpoints for other reasons may have happened since.
    dirty_since: Option<Moment>,
    effects: Vec<Effect>,
    /// The events of the last step, kept for their memory.
    events: Vec<Event>,
    /// The writes of this step, until the driver has stored them.
    unstored: Batch,
    sync: PendingSync,
    /// Messages that wait until `unstored` is stored.
    unsent: Vec<(NodeId, Envelope, Option<RangeInclusive<u64>>)>,
    /// The last entries. All that are not applied are here, so damage on disk cannot stop a running replica.
    tail: VecDeque<Entry>,
    memory: memory::LogMemory,
    unapplied_bytes: u64,
    /// As in [`State`] and [`Applied`].
    missing: Option<RangeInclusive<Position>>,
    whole_at: u64,
    kept_from: u64,
    gap: Gap,
    census: Census,
    /// The names of the [detached nodes](detached) among its records.
    detached: BTreeSet<Bytes>,
    /// The index of the last applied entry with before-images, or 0.
    last_images: u64,
    is_state_changed: bool,
    /// The recovery record as it was last stored.
    recovery: Recovery,
    last_doubt: Option<recovery::EndedDoubt>,
    /// The state that the last flush of the engine has made durable, as far as this replica knows.
    durable: Applied,
    wants_durability: bool,
    /// A range that differs from the leader's.
    differing: Option<RangeInclusive<Position>>,
    /// The keys of this range must be counted again once the records are whole.
    uncounted: Option<RangeInclusive<Position>>,
    /// The leader's checksum, kept until this replica has applied the same entry.
    sum: Option<RangeChecksum>,
    /// The remaining ticks during which no entry is applied, so that the requested page is not older than the records when it arrives.
    paused_ticks: u8,
    /// The initial value of `paused_ticks` for the next page.
    page_ticks: u8,
    /// The leader for which the keepalive of the shard was made.
    keepalive_leader: Option<LeaderId>,
    /// The epoch of the layout from which the Raft machine has its target configuration.
    epoch: u64,
    target: Vec<NodeId>,
    uses_leases: bool,
    page_cache_bytes: usize,
    leader: Option<Leader>,
    /// The first long request of the current step.
    long_run: Option<long_run::Start>,
    /// Whether this step has met a long request that it may not run.
    needs_own_task: bool,
    heard_time: Option<time::HeardTime>,
    /// Present once the replica has applied its split. It then only helps the other replicas to apply the split too.
    pub(crate) inheritance: Option<Arc<Inheritance>>,
    /// Present in a bucket that may split, because the log of a half lacks the deletions of its parent.
    applied_deletions: Option<watched_keys::RecentDeletions>,
    /// The failure of a write outside of a step. The next step ends with it.
    failure: Option<Error>,
}

/// What the driver must do for a replica after its step.
#[expect(clippy::struct_excessive_bools, reason = "the duties are independent")]
pub(crate) struct DriverDuties {
    pub(crate) sync: Option<(SyncKind, PendingSync)>,
    pub(crate) needs_own_task: bool,
    pub(crate) has_more: bool,
    pub(crate) are_notices_paused: bool,
    /// Whether jobs wait for the spacing between two rounds or entries.
    pub(crate) awaits_spacing: bool,
}

impl<'s> ReplicaContext<'s> {
    /// Returns `None` if the view does not have the bucket.
    pub(crate) fn of(shard: &'s Shard, view: &'s View) -> Option<Self> {
        Self::in_tick(shard, view, Tick { outbox: None, now: shard.host.local.now(), may_run_long: true })
    }

    /// As [`Self::of`], for a step.
    #[inline]
    pub(crate) fn in_tick(shard: &'s Shard, view: &'s View, tick: Tick<'s>) -> Option<Self> {
        let known = view.bucket(shard.id.bucket)?;
        Some(Self { shard, local: &shard.host.local, view, known, bucket: known.bucket.shard(), tick })
    }

    /// Sends a message at the end of the tick. It may get lost.
    fn send(&self, to: NodeId, body: &Body) {
        match self.tick.outbox {
            Some(outbox) => _ = outbox.borrow_mut().push(&self.shard.host, to, self.shard.id, body),
            None => _ = self.shard.host.send(to, self.shard.id, body),
        }
    }

    /// Sends the outcomes for peers at the end of the tick.
    #[inline]
    fn post(&self, answers: &mut Answers<'_>) {
        if let Some(outbox) = self.tick.outbox.filter(|_| answers.has_outcomes()) {
            answers.post(&mut outbox.borrow_mut());
        }
    }

    fn disk(&self) -> &dyn Engine {
        self.local.stores.disk.as_ref()
    }

    fn range(&self) -> RangeInclusive<Position> {
        self.shard.id.range()
    }

    /// The least free disk space among the other replicas that this replica needs for a majority.
    fn room_of_others(&self) -> Room {
        let first: PartitionId = self.range().start().partition(self.view.bits);
        let place = self.known.places.get(first.index());
        place.map_or(Room::Ample, |place| {
            self.local.room_of_others(&self.bucket.policy, || place.write_quorums(None))
        })
    }
}

impl Replica {
    /// The first half of a step. Returns whether it has left work for the next one.
    ///
    /// # Errors
    /// A write or a sync has failed, and the replica must be closed.
    pub(crate) fn advance(&mut self, ctx: &ReplicaContext<'_>) -> Result<bool, Error> {
        assert!(self.unstored.is_empty() && self.unsent.is_empty(), "the last step has ended");
        self.failure.take().map_or(Ok(()), Err)?;
        let has_ticked = self.take_inputs(ctx)?;
        let stored_until = self.take_effects(ctx);
        let mut answers = ctx.shard.answers();
        answers.commit = self.raft.commit();
        let applied_before = self.raft.applied().0;
        let mut has_more = self.apply(ctx, stored_until, has_ticked, &mut answers)?;
        // A new leader serves only once it has applied all earlier terms, and a former leader must confirm no read.
        self.follow_role(ctx, &mut answers);
        if let Some(leader) = &mut self.leader {
            leader.follow_locks(ctx, &self.raft);
            leader.answer_confirmed(ctx, &self.raft, &mut answers);
            // These replies must not wait for the next proposal, which may run a long script.
            ctx.post(&mut answers);
            // Waiting writes run in the next tick, so that the clients just answered can join the same entry.
            let pauses =
                self.raft.applied().0 != applied_before && !ctx.shard.queues.lock().writes.is_empty();
            has_more |= pauses || self.run_jobs(ctx, &mut answers);
        }
        ctx.post(&mut answers);
        // One message to each follower now carries the new entry, the commit index and the round of the reads.
        self.raft.flush(&mut self.effects);
        // The store may block this thread while other shards run their requests.
        self.count_memory();
        // The effects are now the new entry, and the vote of an election that the flush has begun.
        self.take_effects(ctx);
        self.update_recovery(ctx);
        Ok(has_more)
    }

    /// The writes that the driver must store between the halves of a step.
    #[inline]
    pub(crate) fn unstored(&self) -> &Batch {
        &self.unstored
    }

    /// The second half of a step. A leader sends its entry before its own sync, so that the two overlap.
    pub(crate) fn finish(&mut self, ctx: &ReplicaContext<'_>) -> DriverDuties {
        self.unstored.clear();
        self.send(ctx);
        let mut answers = ctx.shard.answers();
        answers.commit = self.raft.commit();
        // The flush may have ended the lead.
        self.follow_role(ctx, &mut answers);
        let (mut has_more, mut awaits_spacing) = (false, false);
        if let Some(leader) = self.leader.as_ref().filter(|_| ctx.shard.queues.lock().has_unconfirmed()) {
            // The only voter confirms its own rounds at once.
            has_more = leader.answer_confirmed(ctx, &self.raft, &mut answers)
                && ctx.shard.queues.lock().waiting() > 0;
            awaits_spacing = leader.awaits_spacing(ctx, &self.raft);
        }
        ctx.post(&mut answers);
        self.fall_asleep(ctx);
        let kind = if self.raft.needs_marked_sync() { SyncKind::Marked } else { SyncKind::Plain };
        DriverDuties {
            sync: self.raft.begin_sync().then(|| (kind, self.sync.clone())),
            needs_own_task: std::mem::take(&mut self.needs_own_task),
            has_more,
            are_notices_paused: self.raft.are_commit_notices_paused(),
            awaits_spacing,
        }
    }

    /// Passes all that has happened since the last step to the machine. Returns whether the timer has ticked.
    fn take_inputs(&mut self, ctx: &ReplicaContext<'_>) -> Result<bool, Error> {
        let is_synced = self.sync.take_ended()?;
        let mut queues = ctx.shard.queues.lock();
        let sleeping = queues.sleeping.take();
        let queued = queues.events.get_or_insert_default();
        let mut events = if queued.is_empty() {
            Vec::new()
        } else {
            std::mem::replace(queued, std::mem::take(&mut self.events))
        };
        drop(queues);
        // The ticks of the sleep come before anything that has ended it.
        let has_slept = self.wake(ctx, sleeping);
        if is_synced {
            self.input(Input::Synced);
        }
        let has_new_layout = self.epoch != ctx.view.epoch();
        if has_new_layout {
            self.configure_voters(ctx);
        }
        // A promise must count from after the arrival of its request. The only voter gives and needs none.
        if !events.is_empty() || !self.raft.is_only_voter() {
            self.raft.set_uptime(ctx.local.peering.time.uptime());
        }
        let has_ticked = events.iter().any(|event| matches!(event, Event::Tick));
        let has_news = is_synced || has_slept || has_new_layout || !events.is_empty();
        if ctx.local.peering.may_serve() {
            for event in events.drain(..) {
                self.handle(ctx, event);
            }
        } else {
            events.clear();
            self.input(Input::Suspended);
        }
        if events.capacity() > 0 {
            events.shrink_to(EVENTS_KEPT);
            self.events = events;
        }
        self.renew_keepalive(ctx, has_ticked || has_slept);
        // Without new input, the count at the end of the last step still holds.
        if has_news {
            self.raft.count_answers();
        }
        Ok(has_ticked || has_slept)
    }

    /// Whether the next step may copy or apply large entries, for which other shards should not wait.
    #[inline]
    pub(crate) fn has_large_entries(&self) -> bool {
        self.unapplied_bytes >= LARGE_BYTES as u64
    }

    /// Steps down, before the replica is dropped.
    pub(crate) fn close(mut self, shard: &Shard, view: &View) {
        shard.queues.lock().sleeping = None;
        self.input(Input::Suspended);
        ReplicaContext::of(shard, view)
            .inspect(|ctx| self.follow_role(ctx, &mut Answers::new(&shard.host, shard.id)));
    }

    /// Whether the records are the state after the applied entry.
    pub(crate) fn is_readable(&self) -> bool {
        !self.has_split()
            && self.missing.is_none()
            && (self.raft.applied().0.index >= self.whole_at || self.leader.is_some())
    }

    /// Whether it leads, and has an entry that is not applied.
    pub(crate) fn has_pending_proposal(&self) -> bool {
        self.leader.is_some() && self.raft.applied().0 != self.raft.log().last()
    }

    pub(crate) fn report(&self) -> Report {
        let (raft, id) = (&self.raft, self.store.id);
        let (applied, totals) = raft.applied();
        let own = OwnShard {
            bucket: id.bucket.0,
            shard: id.number,
            life: raft.me().generation,
            term: raft.vote().term,
            leader: raft.leader(),
            is_voter: raft.is_voter(),
            is_whole: self.missing.is_none(),
            last: raft.log().last().index,
            commit: raft.commit(),
            applied: applied.index,
            applied_term: applied.term,
            revision: totals.revision,
            bytes: totals.bytes,
        };
        let voters = raft.log().voters_at(applied.index);
        let is_target = voters.members.len() == self.target.len()
            && self.target.iter().all(|node| voters.has_node(*node));
        let has_arrived = is_target && voters.members.contains(&raft.me()) && self.missing.is_none();
        Report::Open {
            own,
            arrived: has_arrived.then_some(voters.epoch),
            can_hand_over: raft.can_hand_over(),
            is_stranded: raft.is_stranded(),
            is_in_doubt: raft.is_in_doubt(),
            last_term: raft.log().last().term,
        }
    }

    fn input(&mut self, input: Input) {
        self.raft.handle(input, &mut self.effects);
    }

    fn handle(&mut self, ctx: &ReplicaContext<'_>, event: Event) {
        match event {
            Event::Raft(_, Envelope { message: Message::Restart(_), .. }) if self.has_split() => {}
            // A new log cannot repeat the changes that are only in memory. The leader sends this message again.
            Event::Raft(_, Envelope { message: Message::Restart(_), .. }) if !self.is_durable() => {
                self.request_durability(ctx);
            }
            Event::NoticePauseEnded => self.input(Input::NoticePauseEnded),
            Event::Polled(answers) => self.input(Input::Polled(answers)),
            Event::Raft(from, envelope) => self.input(Input::Received(from, envelope)),
            Event::Disconnected(node) => self.input(Input::Disconnected(node)),
            Event::HeardSleeping(from, last) => self.input(Input::HeardSleeping(from, last)),
            Event::Checksum(sum) => self.sum = Some(sum),
            Event::Unwoken(name) => {
                // An entry in flight may give the key a value.
                let has_value = self.has_pending_proposal()
                    || !ctx.bucket.cell(Position::of(&name), &name).is_ok_and(|record| {
                        record.is_none_or(|record| Cell::decode(&record).is_ok_and(|cell| !cell.has_value()))
                    });
                if let Some(leader) = &mut self.leader {
                    leader.waiters.end_turns_at(&name);
                    leader.wake(ctx, &name, has_value);
                }
            }
            Event::Transactions(notice) => {
                if let Some(leader) = &mut self.leader {
                    leader.ledger.hear(notice);
                }
            }
            Event::Tick => {
                self.paused_ticks = self.paused_ticks.saturating_sub(1);
                self.examine(ctx);
                self.input(Input::Ticked { time_ms: ctx.local.peering.time.agreed_ms() });
                self.adopt_count(ctx);
                self.tick_leader(ctx);
                self.report_size(ctx);
                if self.wants_durability || self.range_to_fetch(ctx).is_some() {
                    ctx.shard.wake_filler.notify_one();
                }
            }
        }
    }

    fn configure_voters(&mut self, ctx: &ReplicaContext<'_>) {
        let (layout, id) = (&ctx.view.layout, ctx.shard.id);
        let Some(holders) = id.holders(layout) else { return };
        self.epoch = layout.epoch();
        Self::divide_spaces(ctx);
        self.page_cache_bytes = memory::page_cache_bytes_max(ctx);
        self.table_share = memory::table_share(ctx);
        self.uses_leases =
            layout.buckets().get(&id.bucket).is_some_and(|entry| entry.policy.reads == ReadMode::Lease);
        self.target = holders.target().iter().map(|replica| replica.node).collect();
        let voters = self.raft.log().voters();
        // A voter that the layout does not know was removed, unless the voters are newer than the layout.
        let is_removed = |node: &NodeId| !layout.nodes().contains_key(node) && voters.epoch <= layout.epoch();
        let removed = voters.members.iter().map(|member| member.node).filter(is_removed);
        let lost = layout.nodes().iter().filter(|(_, entry)| entry.role.state == NodeState::Lost);
        let lost = lost.map(|(node, _)| *node).chain(removed).collect();
        let desired = DesiredVoters {
            target: self.target.clone(),
            epoch: holders.since,
            is_moving: holders.next.is_some(),
            lost,
        };
        self.input(Input::Configured(desired));
        self.examine(ctx);
    }

    /// Tells the machine the health of this replica.
    fn examine(&mut self, ctx: &ReplicaContext<'_>) {
        let (host, policy) = (&ctx.shard.host, &ctx.bucket.policy);
        let room = ctx.disk().room_for_copy(0);
        let with_room = self
            .target
            .iter()
            .filter(|node| **node != ctx.local.me && ctx.local.peering.is_reachable(**node));
        let others_suffice = || {
            2 * with_room.clone().filter(|node| ctx.local.has_room(**node, policy)).count()
                > self.target.len()
        };
        let is_sound = self.missing.is_none()
            && self.differing.is_none()
            && !ctx.disk().has_damaged_table()
            && ctx.bucket.first_damage(&ctx.range()).is_none();
        let wants_lead = is_sound
            && ctx.disk().room(0) == Room::Ample
            && !host.is_stopping.load(Ordering::Relaxed)
            && host.requests().runs(&policy.service);
        // A log cannot skip entries. So a replica with little room keeps its reserve, unless deletions need it for a majority.
        let has_room = room == Room::Ample || room == Room::Scarce && !others_suffice();
        self.input(Input::Examined(Health { is_whole: self.missing.is_none(), has_room, wants_lead }));
    }

    fn state(&self) -> State {
        let voters = self.raft.log().voters_at(self.raft.applied().0.index).clone();
        State {
            generation: self.raft.me().generation,
            vote: self.raft.vote(),
            voters,
            missing: self.missing.clone(),
            whole_at: self.whole_at,
        }
    }

    fn applied(&self) -> Applied {
        let (id, totals) = self.raft.applied();
        Applied { id, totals, kept_from: self.kept_from }
    }
}
