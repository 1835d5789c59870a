//! Runs one job on the proposal of a leader, and sorts it by its result: done, answered, or deferred.
//!
//! Invariant: a deferred request has had no effect, and no later request of its pipeline has run.

use std::time::Duration;

use slipring_model::{Error, Moment, planted};
use slipring_replica::locks::{Contender, Mode, Obstacle, Target};
use slipring_replica::{Proposal, is_damage, too_late};
use slipring_requests::{EncodedOutcomes, Pipeline, Progress, ShardRequest};

use super::admin_tasks::{check_not_restoring, is_restoring};
use super::long_run::{run_apart, run_long};
use super::participant::Stepped;
use super::propose::{JobBatch, REQUESTS_MAX};
use super::receipts::{self, Earlier};
use super::{Replica, ReplicaContext, lock_waits};
use crate::job::{Answers, Job, Task, unknown};
use crate::load::Counted;
use crate::message::{AdminTask, encode};
use crate::step::Action;

/// A proposal with scripts, collections or large requests also ends after this time.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// Why a request has no outcome yet. It has had no effect.
enum Deferral {
    NextProposal,
    NextTick,
    /// The release of a lock on one of these, or the end of a prepared transaction.
    Release(Vec<Target>),
}

impl Replica {
    /// Returns the job if it must run. Otherwise answers it.
    pub(super) fn admit(
        &self,
        ctx: &ReplicaContext<'_>,
        mut job: Job,
        earlier: &Earlier,
        answers: &mut Answers<'_>,
    ) -> Option<Job> {
        if job.peer.as_ref().is_some_and(|peer| peer.term != self.raft.vote().term) {
            return answers.send_back(job);
        }
        let now = ctx.local.now();
        job.excuse_pause(ctx.local, now);
        match earlier.of(ctx, &job) {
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
        batch: &mut JobBatch,
        answers: &mut Answers<'_>,
    ) {
        batch.running = job.of_peer();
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
                if let Some((peer, outcomes)) = job.peer.as_mut().zip(outcomes) {
                    if outcomes.needs_receipt() {
                        receipts::add(&mut batch.receipts, (peer.origin, job.number), outcomes.receipt());
                    }
                    peer.response = Some(outcomes.finish());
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
                if batch.is_of_reads
                    && proposal.locks().is_some_and(|locks| locks.is_unapplied(Target::Shard)) =>
            {
                Err(Deferral::NextProposal)
            }
            Task::Step { step, answer, .. } => {
                let stepped = self.run_step(ctx, step, proposal, &mut batch.ledger, batch.time_ms);
                let is_provisional = matches!(stepped, Ok(Stepped::Provisional(_)));
                let progress = stepped.map(|stepped| match stepped {
                    Stepped::Later => Progress::Later,
                    Stepped::Provisional(given) | Stepped::Confirmed(given) => {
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
                        receipts::add(&mut batch.receipts, (peer.origin, job.number), Some(&response));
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
                        receipts::add(&mut batch.receipts, (peer.origin, job.number), Some(&response));
                    }
                    peer.response = Some(Ok(response));
                }
                ran
            }
        };
        match ran {
            Ok(Ok(())) => batch.done.push(job),
            Ok(Err(error)) => answers.give(job, Err(error)),
            Err(Deferral::NextProposal) => batch.later.push(job),
            Err(Deferral::NextTick) => batch.parked.push(job),
            Err(Deferral::Release(targets)) => {
                lock_waits::note_wait(ctx, &mut job, &targets, proposal);
                batch.parked.push(job);
            }
        }
    }

    /// Runs the first requests of a pipeline. It stops before the first one that must wait, so no later request overtakes it.
    fn run_pipeline(
        &self,
        ctx: &ReplicaContext<'_>,
        pipeline: &mut Pipeline,
        contender: Contender,
        mut outcomes: Option<&mut EncodedOutcomes>,
        proposal: &mut Proposal<'_>,
        batch: &mut JobBatch,
    ) -> Result<(), Deferral> {
        let (mut count, mut commands) = (0, 0);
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
            let result = self.run_request(ctx, request, proposal, batch);
            match self.outcome_of(result, proposal) {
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
        if let Some(request) =
            pipeline.requests_mut().next().filter(|_| ctx.view.layout.shard_bytes(ctx.bucket.id).is_some())
        {
            ctx.shard.load.sample_keys(ctx.shard.id, request);
        }
        ctx.shard.load.add(Counted::Within, commands);
        batch.requests += count;
        Ok(())
    }

    fn run_request(
        &self,
        ctx: &ReplicaContext<'_>,
        request: &mut ShardRequest,
        proposal: &mut Proposal<'_>,
        batch: &mut JobBatch,
    ) -> Result<Progress, Error> {
        check_not_restoring(ctx)?;
        if batch.is_of_reads && self.has_pending_proposal() && request.is_search()
            || self.check_watched(ctx, request.watched(), proposal)? == Progress::Later
        {
            return Ok(Progress::Later);
        }
        let on = (ctx.shard.host.requests(), ctx.view, ctx.bucket);
        let result = if request.is_on_demand() {
            run_long(ctx, batch, proposal, |proposal, check_time| request.run(on, proposal, check_time))
        } else if request.is_large() {
            run_apart(ctx, batch, || request.run(on, proposal, &|| Ok(())))
        } else {
            return request.run(on, proposal, &|| Ok(()));
        };
        batch.is_out_of_time = ctx.local.now().since(batch.began) > TIME_SLICE;
        result
    }

    /// The outcome that a client may hear after a run.
    fn outcome_of(
        &self,
        result: Result<Progress, Error>,
        proposal: &mut Proposal<'_>,
    ) -> Result<Result<(), Error>, Deferral> {
        // The log must have the expiry before a client hears of it.
        // Planted bug: a read of a strong bucket says "expired" by the leader's own clock, and the log does not have it.
        let needs_entry = proposal.take_met_expired() && !planted("ExpireWithoutEntry");
        match result {
            Ok(Progress::Done) if !needs_entry => Ok(Ok(())),
            Ok(_) => Err(Deferral::NextProposal),
            Err(_) if let Some(obstacle) = proposal.take_obstacle() => Err(match obstacle {
                Obstacle::Locked(targets) => Deferral::Release(targets.into_vec()),
                Obstacle::Unapplied => Deferral::NextProposal,
            }),
            // The next tick sees the damage, and hands the lead over. Another voter has the record, even if it is away for now.
            Err(error) if is_damage(&error) && self.raft.log().voters().members.len() > 1 => {
                Err(Deferral::NextTick)
            }
            Err(error) => Ok(Err(error)),
        }
    }
}
