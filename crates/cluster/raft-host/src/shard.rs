//! One shard on one node, with or without a replica: the state that its tasks share.
//!
//! Lock order: `slot`, then `queues`, `report` or `watches`, then `holds`. Only `slot` is held while the disk works.

pub(crate) mod lineage;
mod parent_log;
mod slot;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Error, ErrorKind, Moment, Room, limits};
use slipring_raft::EntryId;
use slipring_replica::{Proposal, View, Workspace, too_late};
use slipring_requests::{Item, Pipeline, Progress, Site, TransactionItem, busy};
use slipring_service::ledger::Line;
use slipring_tasks::lock_unless_crowded;
use slipring_wire::OwnShard;
use tokio::sync::{Notify, watch};

use crate::coordinated::Coordinated;
use crate::holds::Holds;
use crate::host::ShardHost;
use crate::job::{Answers, Job, Task};
use crate::load::Load;
use crate::message::{Body, ShardId};
use crate::queues::{Event, LeaderId, Proof, Queues};
use crate::ready::ReadyList;
use crate::replica::{GRACE, Replica, ReplicaContext, Tick, check_first_attempt};
use crate::store::Store;
use crate::watch_index::WatchIndex;
use lineage::Lineage;
pub(crate) use lineage::latest;
pub(crate) use slot::Slot;

/// A replica with this many queued events drops further ones. Raft sends its messages again.
const EVENTS_MAX: usize = 1024;

/// All shards of a bucket, by their numbers.
pub(crate) type BucketShards = Arc<[Arc<Shard>]>;

pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) store: Store,
    pub(crate) lineage: Lineage,
    pub(crate) host: Arc<ShardHost>,
    ready: Arc<ReadyLists>,
    pub(crate) queues: Mutex<Queues>,
    pub(crate) slot: Mutex<Slot>,
    pub(crate) report: Mutex<Report>,
    pub(crate) holds: Mutex<Holds>,
    pub(crate) load: Load,
    handle: Weak<Self>,
    /// The number of its driver.
    driver: usize,
    /// Whether the shard is in the ready list of its driver. The next flag is for the forwarder's list.
    awaits_driver: AtomicBool,
    awaits_forwarder: AtomicBool,
    pub(crate) wake_filler: Notify,
    /// The revision that the replica has applied.
    pub(crate) revision: watch::Sender<u64>,
    pub(crate) watches: Mutex<WatchIndex>,
    /// The milliseconds by which the shard's clock is behind the agreed time, while this node leads.
    pub(crate) lag_ms: AtomicU64,
    /// The transactions across shards that this node coordinates or settles.
    pub(crate) coordinated: Mutex<Coordinated>,
    /// Whether this node leads, and the stored records may lack writes of a transaction whose client has its reply.
    pub(crate) is_unsettled: AtomicBool,
    /// Whether this node leads, and has yet to count the bytes that a split has left to the shard.
    pub(crate) is_uncounted: AtomicBool,
    /// Present while this node leads, and has found records of an earlier format.
    pub(crate) migration: Mutex<Option<MigrationProgress>>,
}

/// The shards with work for each driver, and those with jobs for other nodes.
pub(crate) struct ReadyLists {
    pub(crate) drivers: Box<[ReadyList<Shard>]>,
    pub(crate) forwarder: ReadyList<Shard>,
}

impl ReadyLists {
    pub(crate) fn new(drivers: usize) -> Self {
        Self {
            drivers: (0..drivers).map(|_| ReadyList::new(|shard: &Shard| &shard.awaits_driver)).collect(),
            forwarder: ReadyList::new(|shard: &Shard| &shard.awaits_forwarder),
        }
    }
}

/// The state of the replica, for readers that must not wait for the disk.
#[derive(Clone, Default)]
pub(crate) enum Report {
    /// This node should have a replica, and it is not open.
    #[default]
    Closed,
    Absent,
    Open {
        own: OwnShard,
        /// The epoch of the applied voters, if they are the target and the replica is one of them with all records.
        arrived: Option<u64>,
        can_hand_over: bool,
        is_stranded: bool,
        /// Whether its log may lack entries that it has acknowledged.
        is_in_doubt: bool,
        last_term: u64,
    },
}

#[derive(Clone, Copy)]
pub(crate) struct MigrationProgress {
    /// The share of the shard's positions that are done.
    pub(crate) percent: u64,
    /// The bytes that this leader has moved.
    pub(crate) moved_bytes: u64,
    pub(crate) lacks_room: bool,
}

impl std::fmt::Display for MigrationProgress {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            out,
            "at {} % of its hash slots, {} MiB moved by this leader",
            self.percent,
            self.moved_bytes >> 20
        )?;
        if self.lacks_room { write!(out, "; it waits for room, so free some disk space") } else { Ok(()) }
    }
}

impl Shard {
    pub(crate) fn new(
        host: Arc<ShardHost>,
        ready: Arc<ReadyLists>,
        store: Store,
        parent: Option<&Self>,
    ) -> Arc<Self> {
        // The first messages of a half's leader may arrive before this node has applied the split.
        let queues = Queues { events: parent.map(|_| Vec::new()), ..Queues::default() };
        Arc::new_cyclic(|handle| Self {
            handle: Weak::clone(handle),
            driver: (store.id.bucket.0 as usize + usize::from(store.id.number)) % ready.drivers.len(),
            id: store.id,
            store,
            lineage: Lineage::new(parent),
            host,
            ready,
            queues: Mutex::new(queues),
            is_uncounted: AtomicBool::new(false),
            slot: Mutex::default(),
            report: Mutex::default(),
            holds: Mutex::new(parent.map_or_else(Holds::default, |parent| parent.holds.lock().for_half())),
            load: Load::default(),
            awaits_driver: AtomicBool::new(false),
            awaits_forwarder: AtomicBool::new(false),
            wake_filler: Notify::new(),
            revision: watch::Sender::new(0),
            watches: Mutex::default(),
            migration: Mutex::default(),
            coordinated: Mutex::default(),
            is_unsettled: AtomicBool::new(false),
            lag_ms: AtomicU64::new(0),
        })
    }

    /// Lets the replica take a step in the next tick.
    #[inline]
    pub(crate) fn wake_replica(&self) {
        self.ready.drivers.get(self.driver).expect("the node has this driver").add(self, &self.handle);
    }

    /// As [`Self::wake_replica`], for its driver just before a tick.
    #[inline]
    pub(crate) fn join_tick(&self) {
        self.ready.drivers.get(self.driver).expect("the node has this driver").add_own(self, &self.handle);
    }

    pub(crate) fn wake_forwarder(&self) {
        self.ready.forwarder.add(self, &self.handle);
    }

    /// Lets the timer keep sending heartbeats for a replica whose step has made progress, which shows that its disk is not hung.
    pub(crate) fn extend_keepalive(&self) {
        if let Some(keepalive) = &mut self.queues.lock().keepalive {
            keepalive.until = keepalive.until.max(self.host.local.now().after(GRACE));
        }
    }

    #[inline]
    pub(crate) fn answers(&self) -> Answers<'_> {
        Answers::new(&self.host, self.id)
    }

    pub(crate) fn leader(&self) -> Option<LeaderId> {
        self.queues.lock().leader
    }

    pub(crate) fn own(&self) -> Option<OwnShard> {
        if let Report::Open { own, .. } = &*self.report.lock() { Some(own.clone()) } else { None }
    }

    /// The highest term and index that this node has heard of. It would ignore a leader below them.
    pub(crate) fn heard(&self) -> EntryId {
        let queues = self.queues.lock();
        EntryId { term: queues.term, index: queues.commit }
    }

    /// The replica as other nodes learn of it, with the term of its last entry.
    pub(crate) fn candidate(&self) -> Option<(OwnShard, u64)> {
        if let Report::Open { own, last_term, .. } = &*self.report.lock() {
            // The report of a replica that waits for its disk may name a leader that has died since.
            let leader = own.leader.filter(|leader| self.host.local.peering.is_reachable(*leader));
            Some((OwnShard { leader, ..own.clone() }, *last_term))
        } else {
            None
        }
    }

    /// Queues a task for a client of this node. The task was admitted under the layout `epoch`.
    pub(crate) fn submit(&self, task: Task, deadline: Moment, epoch: u64) {
        let number = self.host.next_job.fetch_add(1, Ordering::Relaxed);
        let job = Job {
            task,
            number,
            deadline,
            epoch,
            doubt: None,
            peer: None,
            wait: None,
            is_long: false,
            yielded_at: None,
            needs_tick: false,
        };
        let mut queues = self.queues.lock();
        if self.passes_jobs_on() {
            drop(queues);
            return self.pass_on(std::iter::once(job));
        }
        // A pause may have caught this write on its way here, so that a newer one is ahead of it.
        let is_overtaken = || !job.task.is_read() && !self.host.local.peering.time.is_before(deadline);
        let rejection = queues.end.clone().or_else(|| is_full(&queues).then(overloaded));
        if let Some(error) = rejection.or_else(|| is_overtaken().then(too_late)) {
            drop(queues);
            return self.answers().give(job, Err(error));
        }
        if queues.push(job) {
            self.wake(&queues);
        }
    }

    /// Wakes the task that takes the waiting jobs.
    pub(crate) fn wake(&self, queues: &Queues) {
        let is_for_replica = queues.is_led_by(self.host.local.me) && !self.passes_jobs_on();
        if is_for_replica { self.wake_replica() } else { self.wake_forwarder() }
    }

    pub(crate) fn follow(&self, leader: LeaderId, commit: u64) {
        let (mut answers, mut queues) = (self.answers(), self.queues.lock());
        self.host.metrics.repeats.inc_by(queues.follow(leader, commit, &mut answers));
        self.wake(&queues);
    }

    pub(crate) fn post(&self, event: Event) {
        let mut queues = self.queues.lock();
        let Some(events) = queues.events.as_mut().filter(|events| events.len() < EVENTS_MAX) else { return };
        events.push(event);
        drop(queues);
        self.wake_replica();
    }

    /// Passes an event to the leader, or its message if that is another node. It may get lost.
    pub(crate) fn tell_leader(&self, event: Event, message: &Body) {
        match self.leader() {
            Some(leader) if leader.node == self.host.local.me => self.post(event),
            Some(leader) => _ = self.host.send(leader.node, self.id, message),
            None => {}
        }
    }

    /// Wakes a client of this node for a change of the key with this name. Returns `false` if the client waits no more.
    pub(crate) fn wake_client(&self, number: u64, name: &[u8]) -> bool {
        // After a split, the clients of the halves ask again by themselves.
        let shard = Weak::clone(&self.handle);
        let pass_on = move |name: Bytes| {
            if let Some(shard) = shard.upgrade() {
                shard.tell_leader(Event::Unwoken(name.clone()), &Body::Unwoken { name });
            }
        };
        self.host.wake_ups.wake(number, name, Box::new(pass_on))
    }

    /// Passes a tick to the replica, or sends its heartbeat if it has not taken the last tick. A busy replica reads no messages, so
    /// more ticks would count as silence of the other replicas.
    pub(crate) fn tick(&self) {
        if !self.lineage.parent.borrow().has_let_go() {
            return;
        }
        let local = &self.host.local;
        let queues = self.queues.lock();
        for (node, numbers) in queues.postponed(local.now()) {
            self.host.send(node, self.id, &Body::Running { term: queues.term, numbers });
        }
        let is_busy = queues.events.iter().flatten().any(|event| matches!(event, Event::Tick));
        if let Some(keepalive) = &queues.keepalive
            && is_busy
            && local.now() < keepalive.until
            && !local.peering.stalls.is_disk_hung()
        {
            for node in &keepalive.receivers {
                self.host.send(*node, self.id, &keepalive.body);
            }
            return;
        }
        drop(queues);
        self.post(Event::Tick);
    }

    /// Ends the jobs with a deadline up to a moment.
    pub(crate) fn end_late(&self, now: Moment) {
        let mut queues = self.queues.lock();
        if queues.len() == 0 {
            return;
        }
        let local = &self.host.local;
        // After a pause, the answers of the disk and of the leader are about to arrive.
        if queues.end.is_none() && local.peering.stalls.is_waking(now) {
            for job in queues.jobs_mut() {
                job.extend_after_pause(local, now);
            }
            return;
        }
        if let Some(until) =
            queues.long_run.as_ref().map(|run| run.patient_until).filter(|until| now < *until)
        {
            for job in queues.waiting_mut() {
                job.postpone(local, until);
            }
        }
        let (unrun, unsure) = queues.take_late(now);
        let error = queues.end.clone().unwrap_or_else(|| late(&queues));
        self.wake(&queues);
        drop(queues);
        let mut answers = self.answers();
        for job in unrun {
            let is_locked_out =
                job.wait.is_some() && error.kind == ErrorKind::Unavailable && now != Moment(u64::MAX);
            answers.give(job, Err(if is_locked_out { locked_out() } else { error.clone() }));
        }
        unsure.into_iter().for_each(|job| answers.give_up(job));
    }

    /// Ends all jobs, and refuses later ones with this error.
    pub(crate) fn end(&self, error: Error) {
        self.queues.lock().end = Some(error);
        self.end_late(Moment(u64::MAX));
        self.wake_replica();
        self.wake_filler.notify_one();
    }

    /// Takes the first jobs that have run, and whose proof is due. The caller answers them without the lock of the queues.
    #[inline]
    pub(crate) fn take_ran(&self, is_due: impl Fn(&Proof) -> bool) -> Option<(Proof, Vec<Job>)> {
        let ran = &mut self.queues.lock().ran;
        Some(ran.remove(ran.iter().position(|(proof, _)| is_due(proof))?))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.queues.lock().end.is_some()
    }

    /// Runs the first reads of a pipeline on the caller's task, if this node leads and needs no round. Returns whether they have
    /// their outcomes.
    #[inline]
    pub(crate) fn read_as_leader(&self, pipeline: &mut Pipeline) -> bool {
        let local = &self.host.local;
        // If a tick is already due, the reads share its costs, and do not keep the driver from the replica.
        if !pipeline.is_read() || self.awaits_driver.load(Ordering::Relaxed) || self.passes_jobs_on() {
            return false;
        }
        let Some(mut slot) = self.slot.try_lock() else { return false };
        let Some(replica) = slot.running().filter(|replica| replica.may_read_at_once()) else { return false };
        let queues = self.queues.lock();
        // Only a step ends a sleep.
        if queues.end.is_some() || queues.sleeping.is_some() || !queues.is_led_by(local.me) {
            return false;
        }
        drop(queues);
        let view = local.routing.load();
        let tick = Tick { outbox: None, now: local.now(), may_run_long: false };
        ReplicaContext::in_tick(self, &view, tick).is_some_and(|ctx| replica.read_at_once(&ctx, pipeline))
    }

    /// Runs a read on this node's records, if its client allows that. A full disk can keep the only copy from leading, and its
    /// records are as good as a leader's then. Returns `None` if the read needs the leader.
    pub(crate) fn read_here(&self, request: &mut Item) -> Option<Result<(), Error>> {
        let is_allowed = request.accepts_stale();
        let local = &self.host.local;
        let is_stuck =
            || request.is_read() && self.leader().is_none() && local.stores.disk.room(0) != Room::Ample;
        if !(is_allowed || is_stuck()) || !local.peering.may_serve() {
            return None;
        }
        // Only a leader knows the deletions since a revision.
        let transaction = request.transaction();
        if transaction.is_some_and(|transaction| !transaction.watched().is_empty()) || request.leaves_shard()
        {
            return None;
        }
        // A leader would send no heartbeats during the read.
        if transaction.is_some_and(TransactionItem::is_large) && self.queues.lock().is_led_by(local.me) {
            return None;
        }
        // Each reader would block a thread until the run ends.
        if self.queues.lock().long_run.is_some() {
            return None;
        }
        let slot = lock_unless_crowded(&self.slot)
            .filter(|slot| slot.is_only_copy || is_allowed && slot.is_readable)?;
        let view = local.view();
        let bucket = view.bucket(self.id.bucket)?.bucket.shard();
        // A leader's sorted indexes of cells include changes that are not committed.
        if slot.replica.as_ref().is_some_and(Replica::has_pending_proposal)
            && transaction.is_some_and(TransactionItem::is_search)
        {
            return None;
        }
        let has_prepared = || {
            let lines = bucket.ledger(*self.id.range().start());
            !lines.is_ok_and(|lines| {
                lines.iter().all(|(_, line)| matches!(line, Ok(Line::Committed { .. } | Line::Uncounted)))
            })
        };
        if !is_allowed && self.id.of > 1 && has_prepared() {
            return None;
        }
        let revision = *self.revision.borrow();
        let mut workspace = Workspace::default();
        let mut proposal = Proposal::new(bucket, revision, local.context(&bucket.policy), &mut workspace);
        proposal.confine_to(self.id.range());
        let began = local.now();
        match request.run(
            Site { requests: self.host.requests(), view: &view, bucket },
            &mut proposal,
            &|| check_first_attempt(local, began),
        ) {
            // Only the leader has the shard's clock.
            Ok(Progress::Done) if proposal.take_met_expired() && self.leader().is_some() => None,
            Ok(Progress::Done) => Some(Ok(())),
            Err(error)
                if slot.is_only_copy && error.kind != ErrorKind::Unavailable && !error.is_other_shard() =>
            {
                Some(Err(error))
            }
            Ok(Progress::Later) | Err(_) => None,
        }
    }

    /// Calls `work` with the replica, if there is one.
    ///
    /// # Errors
    /// `Unavailable`: there is no replica, or it waits for the disk.
    pub(crate) fn with<R>(
        &self,
        work: impl FnOnce(&mut Replica, &ReplicaContext<'_>) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let none = || Error::unavailable("this node cannot use its replica of the shard now; try again");
        let mut slot = lock_unless_crowded(&self.slot).ok_or_else(none)?;
        let view: Arc<View> = self.host.local.view();
        work(slot.replica.as_mut().ok_or_else(none)?, &ReplicaContext::of(self, &view).ok_or_else(none)?)
    }
}

pub(crate) fn is_full(queues: &Queues) -> bool {
    queues.waiting() + queues.sent.len() >= limits::REQUESTS_IN_FLIGHT_MAX
}

pub(crate) fn overloaded() -> Error {
    Error::new(ErrorKind::Overloaded, "too many requests wait for this shard; nothing was done: back off")
}

fn locked_out() -> Error {
    Error::unavailable(
        "a transaction across shards has kept a key locked; nothing was done: try again, stop a long script with SCRIPT KILL, or see \
         `slipring status` for shards without a leader",
    )
}

fn late(queues: &Queues) -> Error {
    Error::unavailable(match queues.leader.is_some() {
        true if queues.long_run.is_some() => return busy(),
        true => "the leader of the shard did not get to the request in time; nothing was done: try again",
        false => {
            "the shard has no leader that this node reaches, and needs a majority of its replicas for one; nothing was \
             done: try again, and see `slipring status` for the nodes that are away"
        }
    })
}
