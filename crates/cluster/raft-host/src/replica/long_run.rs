//! Requests that may run for long, such as scripts.
//!
//! Such a request first runs like any other. If it needs more than `FIRST_ATTEMPT_TIME`, its shard leaves the driver. The request begins again on
//! a thread without other tasks, and the timer sends the heartbeats. The first attempt has had no effect, because changes join the
//! proposal only at the end. A request that names many keys has no first attempt.
//!
//! A long run does not count against the time of the jobs that have begun, and the timer tells their senders to keep waiting. The
//! other jobs wait for its first five seconds, and are then rejected at their deadlines.

use std::cell::{Cell, OnceCell};
use std::sync::atomic::Ordering;
use std::time::Duration;

use slipring_model::{Error, ErrorKind, Moment};
use slipring_replica::Proposal;
use slipring_requests::{LocalNode, Progress};
use slipring_tasks::{LARGE_BYTES, block_in_place, is_crowded, warn_limited};

use super::run_job::JobBatch;
use super::{Replica, ReplicaContext};
use crate::job::Job;
use crate::message::Body;
use crate::queues::{Keepalive, LeaderId, LongRun};
use crate::shard::Shard;

/// The time limit of the first attempt.
const FIRST_ATTEMPT_TIME: Duration = Duration::from_millis(5);
/// A step may take this long, besides the time of its long requests. After that the disk may be hung, and another replica should lead.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// Redis lets clients wait this long for a script, before it answers `BUSY`.
const BUSY_AFTER: Duration = Duration::from_secs(5);
/// The most time that the commit of a long request gets, besides the request timeout.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(10);
/// A node that is stopping aborts a request that has run this long, so that it can transfer its leadership.
pub(crate) const STOP_PATIENCE: Duration = Duration::from_millis(500);

/// The start of a long run.
#[derive(Clone, Copy)]
pub(super) struct Start {
    at: Moment,
    /// The node's stall count at the start.
    stalls: u64,
}

/// Fails once `FIRST_ATTEMPT_TIME` has passed since `began`.
pub(crate) fn check_first_attempt(local: &LocalNode, began: Moment) -> Result<(), Error> {
    match local.now().since(began) < FIRST_ATTEMPT_TIME {
        true => Ok(()),
        false => {
            Err(Error::unavailable("the request needs the leader of its shard; nothing was done: try again"))
        }
    }
}

impl Replica {
    /// Lets the timer send heartbeats on behalf of this replica, in case the step takes long.
    pub(super) fn renew_keepalive(&mut self, ctx: &ReplicaContext<'_>, has_ticked: bool) {
        let leader = self.raft.leader().map(|node| LeaderId { node, term: self.raft.vote().term });
        if std::mem::replace(&mut self.keepalive_leader, leader) == leader && !has_ticked {
            return;
        }
        let until = ctx.tick.now.after(GRACE);
        ctx.shard.queues.lock().keepalive = self.raft.keepalive().map(|(receivers, envelope)| Keepalive {
            body: Body::Raft(envelope),
            receivers,
            until,
        });
    }

    /// Ends a step. After a long request, extends the deadlines of jobs by its duration, plus time to commit its large entry.
    pub(crate) fn end_long_run(&mut self, ctx: &ReplicaContext<'_>) {
        let Some(start) = self.long_run.take() else { return };
        let local = ctx.local;
        let now = local.now();
        let mut queues = ctx.shard.queues.lock();
        queues.long_run = None;
        if let Some(keepalive) = &mut queues.keepalive {
            keepalive.until = now.after(GRACE);
        }
        // During a stall, a client may have given up and written newer values. So the rest of its pipeline must still time out.
        let stalls = &local.peering.stalls;
        if stalls.is_waking(now) || stalls.count() != start.stalls {
            return;
        }
        let took = now.since(start.at);
        // To replicate and apply the changes takes about as long as to compute them.
        let extension = took + took.min(COMMIT_TIME_MAX);
        for job in queues.ran.iter_mut().flat_map(|(_, jobs)| jobs) {
            job.postpone(local, job.deadline.after(extension));
        }
        for job in queues.waiting_mut() {
            job.postpone(local, now.after(local.timeouts.request + took.min(COMMIT_TIME_MAX)));
        }
    }
}

/// Calls `run` once or twice, with a function that checks its time limit. Returns `None` if the shard must leave its driver first.
pub(super) fn run_long<'b>(
    ctx: &ReplicaContext<'_>,
    batch: &mut JobBatch<'_>,
    proposal: &mut Proposal<'b>,
    is_known_long: bool,
    mut run: impl FnMut(&mut Proposal<'b>, &dyn Fn() -> Result<(), Error>) -> Result<Progress, Error>,
) -> Option<Result<Progress, Error>> {
    let local = ctx.local;
    if !is_known_long {
        // Most requests never ask for the time.
        let began = OnceCell::new();
        let is_long = Cell::new(false);
        let check_time = || {
            check_first_attempt(local, *began.get_or_init(|| local.now())).inspect_err(|_| is_long.set(true))
        };
        let first = run(proposal, &check_time);
        // A batch keeps the commands before the one that was late.
        if !is_long.get() || first.is_ok() {
            return Some(first);
        }
    }
    // The replies to the entries in flight must not wait for a long run.
    if !proposal.is_drained() {
        return Some(Ok(Progress::Later));
    }
    // The first attempt may have ended at a pause of the process.
    let began = local.now();
    let short_limit = local.timeouts.script_within_request();
    // Without a free thread, the node would run no task at all.
    let limit = if is_crowded() { short_limit } else { local.timeouts.script };
    let check_time = || match local.now().since(began) {
        took if took >= limit => Err(too_long(ctx.shard, limit)),
        took if took >= STOP_PATIENCE && ctx.shard.host.is_stopping.load(Ordering::Relaxed) => {
            Err(Error::unavailable("the leader of the shard is stopping; nothing was done: try again"))
        }
        _ => Ok(()),
    };
    run_apart(ctx, batch, || run(proposal, &check_time))
}

/// Calls `run` on a thread without other tasks, while the timer sends the heartbeats. It does so until the step ends,
/// because the entry of such a request also needs long to be stored. Returns `None` if the shard must leave its driver first.
pub(super) fn run_apart<R>(
    ctx: &ReplicaContext<'_>,
    batch: &mut JobBatch<'_>,
    run: impl FnOnce() -> R,
) -> Option<R> {
    if !ctx.tick.may_run_long {
        return None;
    }
    if let Some(outbox) = ctx.tick.outbox {
        outbox.borrow_mut().send(ctx.local);
    }
    let local = ctx.local;
    let now = local.now();
    batch.sorted.long_run.get_or_insert(Start { at: now, stalls: local.peering.stalls.count() });
    let until = now.after(local.timeouts.script + GRACE);
    let peer_jobs = batch.sorted.done.iter().filter_map(Job::of_peer).chain(batch.running).collect();
    let mut queues = ctx.shard.queues.lock();
    queues.put_back(batch.sorted.waiting.drain(..));
    queues.long_run = Some(LongRun { peer_jobs, patient_until: now.after(BUSY_AFTER), until });
    if let Some(keepalive) = &mut queues.keepalive {
        keepalive.until = until;
    }
    drop(queues);
    Some(block_in_place(run))
}

/// Runs `copy`, which stores or sends `bytes` of entries. For large entries, the timer must run meanwhile and send the heartbeats.
#[inline]
pub(super) fn copy_entries<R>(ctx: &ReplicaContext<'_>, bytes: u64, copy: impl FnOnce() -> R) -> R {
    if bytes < LARGE_BYTES as u64 || is_crowded() {
        return copy();
    }
    ctx.shard.extend_keepalive();
    block_in_place(copy)
}

pub(crate) fn too_long(shard: &Shard, limit: Duration) -> Error {
    let host = &shard.host;
    host.requests().metrics.scripts_stopped.inc();
    if let Some(known) = host.local.view().bucket(shard.id.bucket) {
        warn_limited!(bucket = %known.bucket.name, "a script or command was stopped at its time limit");
    }
    let remedy = match limit == host.local.timeouts.script {
        true => "raise script_timeout_ms",
        false => "try again once all nodes are upgraded and fewer scripts run",
    };
    let message = format!(
        "the script or command was stopped after {} ms; nothing was done: let it do less at once, or {remedy}",
        limit.as_millis()
    );
    Error::new(ErrorKind::Invalid, message)
}
