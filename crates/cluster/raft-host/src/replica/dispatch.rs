//! Chooses the jobs that a leader runs in one step: first the reads, and then the writes that may share the next entry.

use std::collections::VecDeque;

use slipring_model::{Moment, planted};
use slipring_raft::Raft;

use super::leader::Leader;
use super::run_job::{REQUESTS_MAX, SortedJobs};
use super::{Replica, ReplicaContext};
use crate::holds::Throttle;
use crate::job::{Answers, Job};
use crate::queues::{LeaderId, Proof};

impl Replica {
    /// Returns whether more jobs can run at once.
    pub(super) fn run_jobs(&mut self, ctx: &ReplicaContext<'_>, answers: &mut Answers<'_>) -> bool {
        let (leader, mut log) = self.leader_and_log();
        let must_split = ctx.known.shards > Some(ctx.shard.id.of);
        let has_work =
            must_split || leader.is_upkeep_due() || ctx.shard.queues.lock().has_jobs() != (false, false);
        if !has_work || !leader.time.steer(ctx, log.raft) {
            return false;
        }
        if must_split {
            leader.propose_split(ctx, &mut log);
            // Planted bug: the leader of a shard takes writes after it has proposed its split.
            if !planted("WriteToParent") {
                return false;
            }
        }
        let is_upkeep_due = leader.is_upkeep_due();
        let mut queues = ctx.shard.queues.lock();
        if queues.leader != Some(LeaderId { node: ctx.local.me, term: leader.term }) {
            return false;
        }
        let is_free = |of_reads| queues.next_round(of_reads).is_some_and(|next| next <= ctx.tick.now);
        let may_read = is_free(true);
        let may_write = is_free(false) && leader.may_propose(ctx, log.raft);
        let throttle = if may_write { throttle(ctx, log.raft, &queues.writes) } else { Throttle::Open };
        let reads = if may_read { take(ctx, &mut queues.reads) } else { VecDeque::new() };
        drop(queues);
        // Reads come first, because a proposal of writes updates the sorted indexes of cells before its commit.
        let mut has_run = !reads.is_empty();
        if has_run {
            let earlier = self.earlier(ctx, &reads);
            let (leader, mut log) = self.leader_and_log();
            let (proof, sorted) = leader.read(ctx, &mut log, reads, earlier.as_ref(), answers);
            self.file(ctx, proof, sorted);
        }
        if may_write {
            // The writes have stayed in the queue, where they can end even if a read runs for long.
            let writes = take_writes(ctx, throttle);
            let is_upkeep_due = is_upkeep_due && throttle == Throttle::Open;
            if is_upkeep_due || !writes.is_empty() {
                has_run = true;
                let earlier = self.earlier(ctx, &writes);
                let (leader, mut log) = self.leader_and_log();
                let (proof, sorted) =
                    leader.propose(ctx, &mut log, writes, earlier.as_ref(), is_upkeep_due, answers);
                self.file(ctx, proof, sorted);
            }
        }
        let (leader, log) = self.leader_and_log();
        if has_run {
            leader.follow_locks(ctx, log.raft);
        }
        let (has_reads, has_writes) = ctx.shard.queues.lock().has_jobs();
        (has_reads || has_writes && leader.may_propose(ctx, log.raft)) && (has_run || !is_current(ctx))
    }

    /// Returns the jobs of a proposal to the queues.
    fn file(&mut self, ctx: &ReplicaContext<'_>, proof: Option<Proof>, mut sorted: SortedJobs) {
        self.long_run = self.long_run.or(sorted.long_run);
        self.needs_own_task |= sorted.needs_own_task;
        let mut queues = ctx.shard.queues.lock();
        if !sorted.done.is_empty() {
            queues.ran.push((proof.expect("a job that has run waits for a proof"), sorted.done));
        }
        queues.parked.append(&mut sorted.parked);
        if sorted.waiting.is_empty() {
            queues.recycle(sorted.waiting);
        } else {
            queues.put_back(sorted.waiting.into_iter());
        }
        while let Some(job) = sorted.later.pop() {
            queues.writes.push_front(job);
        }
    }
}

impl Leader {
    fn next_proposal(&self, ctx: &ReplicaContext<'_>, raft: &Raft) -> Option<Moment> {
        self.in_flight.next_proposal(ctx, raft, self.chores.upkeep.holds_writes())
    }

    fn may_propose(&self, ctx: &ReplicaContext<'_>, raft: &Raft) -> bool {
        self.next_proposal(ctx, raft).is_some_and(|next| next <= ctx.tick.now)
    }

    /// Whether jobs wait only for the spacing between two rounds or entries.
    pub(super) fn awaits_spacing(&self, ctx: &ReplicaContext<'_>, raft: &Raft) -> bool {
        let queues = ctx.shard.queues.lock();
        let awaits_round = queues.awaits_spacing(ctx.tick.now);
        let has_writes = !queues.writes.is_empty();
        drop(queues);
        awaits_round || has_writes && self.next_proposal(ctx, raft).is_some_and(|next| ctx.tick.now < next)
    }
}

/// Whether the step's view is still the latest. A job that arrived during a long step may rely on a later layout, such as the end of
/// a restore.
fn is_current(ctx: &ReplicaContext<'_>) -> bool {
    ctx.local.routing.load().epoch() == ctx.view.epoch()
}

/// Takes the jobs for one proposal.
fn take(ctx: &ReplicaContext<'_>, queue: &mut VecDeque<Job>) -> VecDeque<Job> {
    if queue.is_empty() || !is_current(ctx) {
        return VecDeque::new();
    }
    if queue.len() <= REQUESTS_MAX {
        // The queue gets this buffer back, unless jobs arrive meanwhile.
        return std::mem::take(queue);
    }
    queue.drain(..REQUESTS_MAX).collect()
}

/// While a reader of the log throttles the shard, only the jobs that hold or await locks may run.
fn take_writes(ctx: &ReplicaContext<'_>, throttle: Throttle) -> VecDeque<Job> {
    let writes = &mut ctx.shard.queues.lock().writes;
    if throttle == Throttle::Open {
        return take(ctx, writes);
    }
    let (mut passing, held): (VecDeque<Job>, _) =
        std::mem::take(writes).into_iter().partition(|job| job.task.passes(throttle));
    let taken = take(ctx, &mut passing);
    passing.extend(held);
    *writes = passing;
    taken
}

/// How strongly the readers that save the log throttle the waiting writes now. The next tick checks again.
fn throttle(ctx: &ReplicaContext<'_>, raft: &Raft, writes: &VecDeque<Job>) -> Throttle {
    let now = ctx.tick.now;
    let spares_writers = ctx.view.layout.schedule_options().no_throttle;
    match ctx.shard.holds.lock().throttle(raft.log(), ctx.shard.id.of, spares_writers, now) {
        // The other half of the timeout is for the commit.
        Throttle::Delay
            if writes.iter().any(|job| job.deadline.since(now) <= ctx.local.timeouts.request / 2) =>
        {
            Throttle::Open
        }
        throttle => throttle,
    }
}
