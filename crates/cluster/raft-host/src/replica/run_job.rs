//! Runs one job on the proposal of a leader, and sorts it by its result: done, answered, or deferred.
//!
//! Invariant: a deferred request has had no effect, and no later request of its pipeline has run.

use std::collections::VecDeque;
use std::time::Duration;

use slipring_model::{Error, Moment, planted};
use slipring_raft::NewReceipts;
use slipring_replica::locks::{Contender, Mode, Obstacle, Target};
use slipring_replica::{Proposal, is_damage, too_late};
use slipring_requests::{EncodedOutcomes, Item, Pipeline, Progress, Site, TransactionItem};

use super::admin_tasks::{check_not_restoring, is_restoring};
use super::job_runner::JobRunner;
use super::ledger::Ledger;
use super::long_run::{self, run_apart, run_long};
use super::participant::StepOutcome;
use super::receipts;
use super::{ReplicaContext, lock_waits};
use crate::job::{Answers, Job, PeerJob, Task, unknown};
use crate::load::Counted;
use crate::message::{AdminTask, encode};
use crate::step::Action;

/// A proposal with scripts, collections or large requests takes no further job after this time.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// A proposal takes no further job after this many requests.
pub(super) const REQUESTS_MAX: usize = 1024;
/// The most bytes that one proposal changes, and that it reads. Its last request may exceed them.
pub(super) const CHANGED_BYTES_MAX: usize = 1024 * 1024;
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The jobs that run on one proposal, sorted by their results.
pub(super) struct JobBatch<'l> {
    pub(super) sorted: SortedJobs,
    pub(super) ledger: &'l mut Ledger,
    pub(super) began: Moment,
    /// The time of its entry.
    time_ms: u64,
    is_out_of_time: bool,
    /// Whether the next request is known to need a long run.
    is_first_long: bool,
    pub(super) requests: usize,
    /// Whether the last request has used a keyspace. Only then is it worth checking whether the next jobs can share a keyspace.
    pub(super) expects_keyspace: bool,
    /// The job that runs now, if a peer has sent it.
    pub(super) running: Option<PeerJob>,
}

#[derive(Default)]
pub(super) struct SortedJobs {
    /// The jobs that have not begun.
    pub(super) waiting: VecDeque<Job>,
    pub(super) done: Vec<Job>,
    /// The jobs that need the next proposal of writes.
    pub(super) later: Vec<Job>,
    /// The jobs that wait for a lock, a blocked client, another leader or a later layout.
    pub(super) parked: Vec<Job>,
    pub(super) receipts: NewReceipts,
    pub(super) long_run: Option<long_run::Start>,
    /// Whether the first waiting job may run only outside of the driver.
    pub(super) needs_own_task: bool,
}

impl<'l> JobBatch<'l> {
    #[inline]
    pub(super) fn new(jobs: VecDeque<Job>, ledger: &'l mut Ledger, began: Moment, time_ms: u64) -> Self {
        let sorted =
            SortedJobs { done: Vec::with_capacity(jobs.len()), waiting: jobs, ..SortedJobs::default() };
        Self {
            sorted,
            ledger,
            began,
            time_ms,
            is_out_of_time: false,
            is_first_long: false,
            requests: 0,
            expects_keyspace: true,
            running: None,
        }
    }

    /// Ends the proposal if it has used up its time.
    pub(super) fn check_time(&mut self, ctx: &ReplicaContext<'_>) {
        self.is_out_of_time = ctx.local.now().since(self.began) > TIME_SLICE;
    }

    #[inline]
    pub(super) fn has_room(&self, proposal: &Proposal<'_>) -> bool {
        let (changed, read) = proposal.sizes();
        !self.is_out_of_time
            && changed + self.sorted.receipts.bytes() < CHANGED_BYTES_MAX
            && read < READ_BYTES_MAX
    }
}

/// Why a request has no outcome yet. It has had no effect.
pub(super) enum Deferral {
    OwnTask,
    NextProposal,
    NextTick,
    /// It waits for the next request of a blocked client.
    Waiter,
    /// It waits for the release of a lock on one of these targets, or for the end of a prepared transaction.
    Release(Vec<Target>),
}

impl JobRunner<'_> {
    /// Returns the job if it must run. Otherwise answers it.
    #[inline]
    pub(super) fn admit(
        &self,
        ctx: &ReplicaContext<'_>,
        mut job: Job,
        now: Moment,
        answers: &mut Answers<'_>,
    ) -> Option<Job> {
        if job.peer.as_ref().is_some_and(|peer| peer.term != self.raft.vote().term) {
            return answers.send_back(job);
        }
        job.extend_after_pause(ctx.local, now);
        match self.earlier.map_or(Ok(None), |earlier| earlier.of(ctx, &job)) {
            Ok(None) if now < job.deadline => match job.check_labels(ctx.view, ctx.bucket.id) {
                Ok(()) => return Some(job),
                Err(error) => answers.give(job, Err(error)),
            },
            Ok(None) => answers.give(job, Err(too_late())),
            Ok(Some(response)) => {
                ctx.shard.host.metrics.repeats_found.inc();
                answers.give_response(job, response);
            }
            Err(()) => answers.give(job, Err(unknown())),
        }
        None
    }

    pub(super) fn run(
        &self,
        ctx: &ReplicaContext<'_>,
        mut job: Job,
        proposal: &mut Proposal<'_>,
        batch: &mut JobBatch<'_>,
        answers: &mut Answers<'_>,
    ) {
        batch.running = job.of_peer();
        batch.is_first_long = job.is_long;
        let contender = lock_waits::contender(&job);
        proposal.set_contender(contender);
        let ran = match &mut job.task {
            // The sender has passed the fence of a conversion, so it knows of its end before this node does.
            Task::Pipeline(_) | Task::Admin { task: AdminTask::Clear { .. } | AdminTask::Flush, .. }
                if ctx.bucket.capture.check_unsealed().is_err() =>
            {
                Err(Deferral::NextTick)
            }
            // The sender may know of the end of the restore, such as the switch of a rewind, before this node does.
            Task::Pipeline(_) if job.epoch > ctx.view.epoch() && is_restoring(ctx) => Err(Deferral::NextTick),
            // A transaction that has locks must fail instead, because the fence waits for it.
            Task::Step { step, .. }
                if matches!(step.action, Action::Lock { is_first: true, .. })
                    && job.epoch > ctx.view.epoch()
                    && (is_restoring(ctx) || ctx.bucket.capture.check_unsealed().is_err()) =>
            {
                Err(Deferral::NextTick)
            }
            Task::Pipeline(pipeline) => {
                let mut outcomes = job.peer.is_some().then(|| pipeline.begin_response());
                let ran = self.run_pipeline(ctx, pipeline, contender, outcomes.as_mut(), proposal, batch);
                if let Some(outcomes) = outcomes {
                    end_response(&mut job, outcomes, &mut batch.sorted.receipts);
                }
                ran.map(Ok)
            }
            // Their callers read the stored records next, and must find each transaction whose client has its reply.
            Task::Admin { task: AdminTask::Revision | AdminTask::Barrier, .. }
                if batch
                    .ledger
                    .has_prepared_by(job.wait.as_ref().map_or(Moment(u64::MAX), |wait| wait.since)) =>
            {
                Err(Deferral::Release(Vec::new()))
            }
            Task::Admin { task: AdminTask::Revision, .. }
                if !proposal.takes_changes()
                    && proposal.locks().is_some_and(|locks| locks.is_unapplied(Target::Shard)) =>
            {
                Err(Deferral::NextProposal)
            }
            Task::Step { step, answer, .. } => {
                let stepped = self.run_step(ctx, step, proposal, batch.ledger, batch.time_ms);
                let is_provisional = matches!(stepped, Ok(StepOutcome::Provisional(_)));
                let progress = stepped.map(|stepped| match stepped {
                    StepOutcome::Later => Progress::Later,
                    StepOutcome::Provisional(given) | StepOutcome::Confirmed(given) => {
                        *answer = Some(Box::new(given));
                        Progress::Done
                    }
                });
                let ran = self.outcome_of(progress, proposal);
                if let Some((peer, answer)) =
                    job.peer.as_mut().zip(answer.take_if(|_| batch.running.is_some()))
                {
                    let response = encode(&answer);
                    // Any other step may run again.
                    if !is_provisional
                        && matches!(step.action, Action::Prepare { .. } | Action::Commit { .. })
                    {
                        receipts::add(&mut batch.sorted.receipts, (peer.origin, job.number), Some(&response));
                    }
                    peer.response = Some(Ok(response));
                }
                if is_provisional {
                    return answers.give(job, Ok(()));
                }
                batch.requests += 1;
                ran
            }
            Task::Admin { task, outcome, .. } => {
                let before = proposal.revision();
                let result = self.run_admin_task(ctx, task, outcome, proposal);
                let ran = self.outcome_of(result, proposal);
                if let Some(peer) = job.peer.as_mut().filter(|_| matches!(ran, Ok(Ok(())))) {
                    let response = encode(outcome);
                    if proposal.revision() > before {
                        receipts::add(&mut batch.sorted.receipts, (peer.origin, job.number), Some(&response));
                    }
                    peer.response = Some(Ok(response));
                }
                ran
            }
        };
        job.needs_tick = matches!(ran, Err(Deferral::NextTick));
        match ran {
            // Planted bug: a pipeline is answered once its other shards have committed, and the last one has only run its commands.
            Ok(Ok(()))
                if planted("ReplyBeforeLastShard")
                    && matches!(&job.task, Task::Pipeline(pipeline) if pipeline.is_last_of_several()) =>
            {
                answers.give(job, Ok(()));
            }
            Ok(Ok(())) => batch.sorted.done.push(job),
            Ok(Err(error)) => answers.give(job, Err(error)),
            Err(Deferral::OwnTask) => {
                job.is_long = true;
                batch.sorted.needs_own_task = true;
                batch.sorted.waiting.push_front(job);
            }
            Err(Deferral::NextProposal) => batch.sorted.later.push(job),
            Err(Deferral::NextTick) => batch.sorted.parked.push(job),
            Err(Deferral::Waiter) => {
                job.yielded_at.get_or_insert(batch.began);
                batch.sorted.parked.push(job);
            }
            Err(Deferral::Release(targets)) => {
                lock_waits::note_wait(ctx, &mut job, &targets, proposal);
                batch.sorted.parked.push(job);
            }
        }
    }

    /// Runs the first requests of a pipeline. It stops before the first one that must wait, so no later request overtakes it.
    pub(super) fn run_pipeline(
        &self,
        ctx: &ReplicaContext<'_>,
        pipeline: &mut Pipeline,
        contender: Contender,
        mut outcomes: Option<&mut EncodedOutcomes>,
        proposal: &mut Proposal<'_>,
        batch: &mut JobBatch<'_>,
    ) -> Result<(), Deferral> {
        let (mut count, mut commands) = (0, 0);
        let mut sample = ctx.shard.load.wants_sample().then(Vec::new);
        for request in pipeline.requests_mut().take(REQUESTS_MAX) {
            if !batch.has_room(proposal)
                || request.leaves_shard()
                || outcomes.as_ref().is_some_and(|all| !all.has_room_for(request))
            {
                break;
            }
            let before = proposal.revision();
            if proposal.locks().is_some_and(|locks| !locks.is_empty()) {
                let mode = if request.is_read() { Mode::Shared } else { Mode::Exclusive };
                proposal.set_contender(Contender { mode, ..contender });
            }
            if sample.is_some() {
                proposal.begin_key_sample();
            }
            let result = self.run_request(ctx, request, proposal, batch);
            if let Some(sample) = &mut sample {
                sample.push(
                    [proposal.take_key_sample(), request.declared_names(&ctx.bucket.policy.together)]
                        .concat(),
                );
            }
            match result.map_or(Err(Deferral::OwnTask), |result| self.outcome_of(result, proposal)) {
                Ok(outcome) => request.set_outcome(outcome),
                Err(deferral) if count == 0 => return Err(deferral),
                Err(_) => break,
            }
            count += 1;
            if !request.has_met_other_shard() {
                commands += request.commands();
            }
            if let Some(outcomes) = &mut outcomes {
                outcomes.push(request);
                // A read may remove an expired key, but it can run again.
                if proposal.revision() > before && !request.is_read() {
                    outcomes.note_change();
                }
            }
            if request.leaves_commands() || request.has_met_other_shard() {
                break;
            }
        }
        pipeline.note_ran(count);
        ctx.shard.load.add(Counted::Within, commands);
        if let Some(sample) = sample {
            ctx.shard.load.add_sample(ctx.shard.id, batch.began, sample, commands);
        }
        batch.requests += count;
        Ok(())
    }

    /// Returns `None` if the shard must leave its driver first.
    fn run_request(
        &self,
        ctx: &ReplicaContext<'_>,
        request: &mut Item,
        proposal: &mut Proposal<'_>,
        batch: &mut JobBatch<'_>,
    ) -> Option<Result<Progress, Error>> {
        let is_known_long = std::mem::take(&mut batch.is_first_long);
        match self.check_ready(ctx, request, proposal) {
            Ok(Progress::Done) => {}
            other => return Some(other),
        }
        let on = site(ctx);
        let result = if request.transaction().is_none_or(TransactionItem::is_on_demand) {
            run_long(ctx, batch, proposal, is_known_long, |proposal, check_time| {
                request.run(on, proposal, check_time)
            })
        } else if request.transaction().is_some_and(TransactionItem::is_large) {
            run_apart(ctx, batch, || request.run(on, proposal, &|| Ok(())))
        } else {
            return Some(request.run(on, proposal, &|| Ok(())));
        };
        // A short string takes no time worth a reading of the clock.
        batch.expects_keyspace = proposal.take_used_keyspace();
        if batch.expects_keyspace || request.commands() > 1 || request.transaction().is_some() {
            batch.check_time(ctx);
        }
        result
    }

    #[inline]
    fn check_ready(
        &self,
        ctx: &ReplicaContext<'_>,
        request: &Item,
        proposal: &mut Proposal<'_>,
    ) -> Result<Progress, Error> {
        check_not_restoring(ctx)?;
        let Some(transaction) = request.transaction() else { return Ok(Progress::Done) };
        // The sorted indexes of cells already include the entries in flight.
        if !proposal.takes_changes()
            && transaction.is_search()
            && self.raft.applied().0 != self.raft.log().last()
        {
            return Ok(Progress::Later);
        }
        match transaction.watched() {
            [] => Ok(Progress::Done),
            watched => self.check_watched(ctx, watched, proposal),
        }
    }

    /// The outcome that a client may hear after a run.
    #[inline]
    fn outcome_of(
        &self,
        result: Result<Progress, Error>,
        proposal: &mut Proposal<'_>,
    ) -> Result<Result<(), Error>, Deferral> {
        // The expiry must be in the log before a client learns of it.
        // Planted bug: a read of a strong bucket says "expired" by the leader's own clock, and the log does not have it.
        let needs_entry = proposal.take_met_expired() && !planted("ExpireWithoutEntry");
        match result {
            Ok(Progress::Done) if !needs_entry => Ok(Ok(())),
            Ok(_) => Err(Deferral::NextProposal),
            Err(_) if let Some(obstacle) = proposal.take_obstacle() => Err(match obstacle {
                Obstacle::Locked(targets) => Deferral::Release(targets.into_vec()),
                Obstacle::Unapplied => Deferral::NextProposal,
                Obstacle::Awaited => Deferral::Waiter,
            }),
            // The next tick sees the damage, and hands the lead over. Another voter has the record, even if it is away for now.
            Err(error) if is_damage(&error) && self.raft.log().voters().members.len() > 1 => {
                Err(Deferral::NextTick)
            }
            Err(error) => Ok(Err(error)),
        }
    }
}

/// Gives a forwarded job its response, and the entry its receipt if it has changed the shard.
pub(super) fn end_response(job: &mut Job, outcomes: EncodedOutcomes, all: &mut NewReceipts) {
    let peer = job.peer.as_mut().expect("only a forwarded job encodes its outcomes");
    if outcomes.needs_receipt() {
        receipts::add(all, (peer.origin, job.number), outcomes.receipt());
    }
    peer.response = Some(outcomes.finish());
}

pub(super) fn site<'c>(ctx: &'c ReplicaContext<'_>) -> Site<'c> {
    Site { requests: ctx.shard.host.requests(), view: ctx.view, bucket: ctx.bucket }
}
