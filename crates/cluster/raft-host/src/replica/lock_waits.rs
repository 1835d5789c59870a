//! Jobs that meet the locks of transactions across shards. They are parked, and all try again when a lock is released.

use slipring_replica::Proposal;
use slipring_replica::locks::{Age, Contender, Locks, Mode, Target};

use super::ReplicaContext;
use crate::job::{Job, LockWait, Task};
use crate::step::Action;

/// Tells the locks which jobs still wait, before a proposal of writes.
pub(super) fn reserve(ctx: &ReplicaContext<'_>, locks: &mut Locks) {
    locks.forget_wanted();
    if !locks.is_empty() {
        for wait in ctx.shard.queues.lock().parked.iter().filter_map(|job| job.wait.as_deref()) {
            locks.want(&wait.targets, wait.age);
        }
    }
}

/// A job as the locks see it. Each request of a pipeline has its own mode.
#[inline]
pub(super) fn contender(job: &Job) -> Contender {
    let age = job.wait.as_ref().map_or(Age::YOUNGEST, |wait| wait.age);
    match &job.task {
        Task::Pipeline(_) => Contender { id: None, age, mode: Mode::Exclusive },
        Task::Admin { .. } if job.task.is_read() => Contender { id: None, age, mode: Mode::Shared },
        Task::Admin { .. } => Contender { id: None, age, mode: Mode::Exclusive },
        Task::Step { step, .. } => match step.action {
            Action::Lock { age, mode, .. } => Contender { id: Some(step.id), age, mode },
            _ => Contender { id: Some(step.id), age, mode: Mode::Exclusive },
        },
    }
}

/// Notes that a job waits for some locks, so that younger transactions queue behind it.
pub(super) fn note_wait(
    ctx: &ReplicaContext<'_>,
    job: &mut Job,
    targets: &[Target],
    proposal: &mut Proposal<'_>,
) {
    let age = match contender(job).age {
        Age::YOUNGEST => Age::within_shard(ctx.local.peering.time.agreed_ms(), job.number),
        age => age,
    };
    let wait = job.wait.get_or_insert_with(|| {
        ctx.shard.host.metrics.lock_waits.inc();
        Box::new(LockWait { age, since: ctx.local.now(), targets: Vec::new() })
    });
    wait.targets.extend(targets);
    wait.targets.sort_unstable();
    wait.targets.dedup();
    if let Some(locks) = proposal.locks() {
        locks.want(&wait.targets, age);
    }
}
