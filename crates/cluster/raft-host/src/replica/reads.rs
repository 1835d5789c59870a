//! A leader runs reads on its applied state, and proposes nothing for them.
//!
//! Usually they wait for the driver, and then for a round. The only voter, and a leader with a lease, need neither: the task of their
//! client runs them at once, between two steps.
//!
//! Invariant: a read is answered after a round that began after its run, or under a lease that was still valid after its run.

use std::collections::VecDeque;

use slipring_model::Moment;
use slipring_replica::Proposal;
use slipring_replica::locks::Contender;
use slipring_requests::{Pipeline, check_epoch};

use super::job_runner::JobRunner;
use super::leader::Leader;
use super::own_log::OwnLog;
use super::receipts::EarlierReceipts;
use super::run_job::{JobBatch, SortedJobs};
use super::{Replica, ReplicaContext};
use crate::job::{Answers, Job, Task};
use crate::message::AdminTask;
use crate::queues::Proof;

impl Replica {
    /// Whether this replica could confirm reads without a round when it last read the clock.
    #[inline]
    pub(crate) fn may_read_at_once(&self) -> bool {
        self.leader.is_some()
            && self.failure.is_none()
            && (self.uses_leases || self.raft.is_only_voter())
            && self.raft.holds_lease()
    }

    /// Runs the first reads of a pipeline outside of a step. Returns `false` if they must become a job instead.
    pub(crate) fn read_at_once(&mut self, ctx: &ReplicaContext<'_>, pipeline: &mut Pipeline) -> bool {
        // A new layout needs a step first, and only the path of jobs handles the rare states of a bucket.
        let is_usual = self.epoch == ctx.view.epoch()
            && ctx.known.shards == Some(ctx.shard.id.of)
            && ctx.local.peering.may_serve()
            && ctx.bucket.capture.check_unsealed().is_ok()
            && check_epoch(ctx.view, ctx.bucket.id, pipeline.epoch()).is_ok();
        let (leader, mut log) = self.leader_and_log();
        if !is_usual || !leader.time.steer(ctx, log.raft) {
            return false;
        }
        let ran = leader.run_reads(ctx, &log, VecDeque::new(), None, ctx.tick.now, |runner, reads, batch| {
            runner.run_pipeline(ctx, pipeline, Contender::default(), None, reads, batch)
        });
        let is_confirmed =
            ran.is_ok() && (!log.uses_leases || confirm_lease(ctx, &mut log, pipeline.attempted()));
        if !log.effects.is_empty() {
            ctx.shard.wake_replica();
        }
        if !is_confirmed {
            pipeline.forget_run();
        }
        is_confirmed
    }
}

impl Leader {
    /// Runs jobs that only read. Returns the proof that the finished jobs must wait for.
    pub(super) fn read(
        &mut self,
        ctx: &ReplicaContext<'_>,
        log: &mut OwnLog<'_>,
        jobs: VecDeque<Job>,
        earlier: Option<&EarlierReceipts>,
        answers: &mut Answers<'_>,
    ) -> (Option<Proof>, SortedJobs) {
        let began = ctx.local.now();
        let sorted = self.run_reads(ctx, log, jobs, earlier, began, |runner, reads, batch| {
            runner.run_all(ctx, reads, batch, answers);
            std::mem::take(&mut batch.sorted)
        });
        let proof = (!sorted.done.is_empty()).then(|| Proof::ReadIndex {
            round: round_for(ctx, log, &sorted.done),
            seen: 0,
            is_of_reads: true,
            began,
        });
        (proof, sorted)
    }

    /// Calls `run` with the applied state at the moment `began`.
    #[inline]
    fn run_reads<R>(
        &mut self,
        ctx: &ReplicaContext<'_>,
        log: &OwnLog<'_>,
        jobs: VecDeque<Job>,
        earlier: Option<&EarlierReceipts>,
        began: Moment,
        run: impl for<'b> FnOnce(&JobRunner<'b>, &mut Proposal<'b>, &mut JobBatch<'_>) -> R,
    ) -> R {
        let totals = log.raft.applied().1;
        let context = self.time.context(ctx, began, totals, true);
        let mut reads = self.in_flight.begin_reads(ctx, log, context);

        let flush_position = self.chores.upkeep.flush_position();
        let runner =
            JobRunner { raft: log.raft, deletions: &self.deletions, flush_position, earlier, waiters: None };
        let result =
            run(&runner, &mut reads, &mut JobBatch::new(jobs, &mut self.ledger, began, context.now_ms));

        reads.finish_reads();
        result
    }
}

/// The round that confirms jobs that have just run, and have changed nothing.
pub(super) fn round_for(ctx: &ReplicaContext<'_>, log: &mut OwnLog<'_>, jobs: &[Job]) -> u64 {
    // A fence relies on its barrier to show that a majority accepts this leader's layout. A lease may be older than the fence.
    let is_barrier = |job: &Job| matches!(job.task, Task::Admin { task: AdminTask::Barrier, .. });
    if log.uses_leases
        && !jobs.iter().any(is_barrier)
        && confirm_lease(ctx, log, jobs.iter().map(|job| job.task.attempted()).sum())
    {
        return log.raft.confirmed();
    }
    ctx.shard.host.metrics.read_rounds.inc();
    log.raft.begin_round()
}

/// Whether the lease covers this many requests that have just run.
fn confirm_lease(ctx: &ReplicaContext<'_>, log: &mut OwnLog<'_>, requests: usize) -> bool {
    // The process may have been paused during the run, so only a later reading counts.
    log.raft.set_uptime(ctx.local.peering.time.uptime());
    log.raft.renew_lease(log.effects);
    let holds_lease = log.raft.holds_lease();
    if holds_lease {
        ctx.shard.host.metrics.lease_reads.inc_by(requests as u64);
    }
    holds_lease
}
