//! Runs consecutive jobs in one [`SharedTransaction`], as if their commands had come in one pipeline.
//!
//! Invariant: if that fails, all its jobs are back at the front of the queue in their order, and none has had an effect.

use std::time::Duration;

use slipring_model::planted;
use slipring_replica::Proposal;
use slipring_requests::{Item, Pipeline, SharedTransaction};

use super::ReplicaContext;
use super::admin_tasks::is_restoring;
use super::job_runner::JobRunner;
use super::long_run::check_first_attempt;
use super::run_job::{JobBatch, end_response, site};
use crate::job::{Answers, Job, Task};
use crate::load::Counted;

/// The most jobs of one transaction. A failure repeats them all.
const JOBS_MAX: usize = 64;
/// No job joins after this time, so that the last job has most of the shared time limit left.
const JOINING_TIME: Duration = Duration::from_millis(2);
/// The clock is read once in this many steps.
const STEPS_PER_READING: u64 = 64;

impl JobRunner<'_> {
    /// Whether the jobs of a proposal may share transactions. Each blocked client must get its turn between two of them.
    pub(super) fn may_share(&self, ctx: &ReplicaContext<'_>, proposal: &mut Proposal<'_>) -> bool {
        // A shared transaction could not tell which job uses a key.
        self.waiters.is_none()
            && !ctx.shard.load.wants_sample()
            && SharedTransaction::is_possible(site(ctx), proposal)
            && !is_restoring(ctx)
            && ctx.bucket.capture.check_unsealed().is_ok()
    }

    /// Runs the first waiting jobs. Returns `false` if each of them must run alone.
    pub(super) fn run_shared(
        &self,
        ctx: &ReplicaContext<'_>,
        proposal: &mut Proposal<'_>,
        batch: &mut JobBatch<'_>,
        answers: &mut Answers<'_>,
    ) -> bool {
        let began = ctx.local.now();
        let revision = proposal.revision();
        let first = batch.sorted.done.len();
        let is_kept = SharedTransaction::run(
            site(ctx),
            proposal,
            &|| check_first_attempt(ctx.local, began),
            |shared| {
                let mut next_reading = STEPS_PER_READING;
                while batch.sorted.done.len() - first < JOBS_MAX
                    && let Some(job) = batch.sorted.waiting.pop_front_if(may_join)
                {
                    let Some(mut job) = self.admit(ctx, job, batch.began, answers) else { continue };
                    let has_room = shared.add(only_item(pipeline_of(&mut job)));
                    batch.sorted.done.push(job);
                    if !has_room {
                        break;
                    }
                    if shared.steps() >= next_reading {
                        next_reading = shared.steps() + STEPS_PER_READING;
                        if ctx.local.now().since(began) >= JOINING_TIME {
                            break;
                        }
                    }
                }
            },
        );
        proposal.take_used_keyspace();
        batch.check_time(ctx);
        if !is_kept {
            for job in batch.sorted.done.drain(first..).rev() {
                batch.sorted.waiting.push_front(job);
            }
            return false;
        }
        // It is unknown which of the jobs have made the changes, so each write gets a receipt.
        // Planted bug: no write gets a receipt, so a repeated job runs twice.
        let has_changed = proposal.revision() > revision && !planted("ShareWithoutReceipts");
        batch.requests += batch.sorted.done.len() - first;
        for job in batch.sorted.done.iter_mut().skip(first) {
            job.needs_tick = false;
            let is_forwarded = job.peer.is_some();
            let pipeline = pipeline_of(job);
            pipeline.note_ran(1);
            let outcomes = is_forwarded.then(|| pipeline.begin_response());
            let item = only_item(pipeline);
            item.set_outcome(Ok(()));
            ctx.shard.load.add(Counted::Within, item.commands());
            if let Some(mut outcomes) = outcomes {
                outcomes.push(item);
                if has_changed && !item.is_read() {
                    outcomes.note_change();
                }
                end_response(job, outcomes, &mut batch.sorted.receipts);
            }
        }
        true
    }
}

/// Whether at least the first two waiting jobs would gain from one transaction.
#[inline]
pub(super) fn begins_with_sharers(batch: &mut JobBatch<'_>) -> bool {
    batch.sorted.waiting.len() > 1 && batch.sorted.waiting.iter_mut().take(2).all(may_join)
}

#[inline]
fn may_join(job: &mut Job) -> bool {
    let Task::Pipeline(pipeline) = &mut job.task else { return false };
    pipeline.len() == 1 && !job.is_long && job.wait.is_none() && only_item(pipeline).gains_from_sharing()
}

fn pipeline_of(job: &mut Job) -> &mut Pipeline {
    let Task::Pipeline(pipeline) = &mut job.task else {
        unreachable!("only a pipeline shares a transaction")
    };
    pipeline
}

fn only_item(pipeline: &mut Pipeline) -> &mut Item {
    pipeline.requests_mut().next().expect("a job has a request")
}
