//! Sends the jobs of this node to the leader of their shard on another node, and finds that leader.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::{Moment, NodeId};

use crate::job::{Job, MESSAGE_BYTES};
use crate::message::{Body, Doubt, EncodedTask, Forwarded, Outcome};
use crate::queues::{Leader, Sent};
use crate::shard::Shard;

/// The backoff between two questions for the leader.
const ASK_BACKOFF: Duration = Duration::from_millis(40);
/// If a job has no answer for so long, the shard may have a leader that this node has not heard of.
const SUSPICIOUS: Duration = Duration::from_millis(300);
/// The time of a job divided by this number is reserved for the way back of its answer.
const ANSWER_SHARE: u32 = 10;

/// Forwards jobs until the shard ends.
pub(crate) async fn run(shard: Arc<Shard>) {
    while !shard.has_ended() {
        shard.wake_forwarder.notified().await;
        // All connections with input add their jobs to the same message. A message costs more than a look at the sockets.
        tokio::task::yield_now().await;
        if shard.passes_jobs_on() {
            shard.pass_waiting_on();
        }
        while forward_some(&shard) {}
        let now = shard.host.local.now();
        let queues = shard.queues.lock();
        let is_slow = queues.sent.first_key_value().is_some_and(|(_, sent)| now.since(sent.at) > SUSPICIOUS);
        let is_lost = queues.leader.is_none() && queues.len() > 0;
        drop(queues);
        if is_slow || is_lost {
            find_leader(&shard);
        }
    }
}

/// Asks all nodes that may lead the shard.
pub(crate) fn find_leader(shard: &Shard) {
    let (local, id) = (&shard.host.local, shard.id);
    let (now, view, mut queues) = (local.now(), local.view(), shard.queues.lock());
    if queues.asked_at.is_some_and(|at| now.since(at) < ASK_BACKOFF) {
        return;
    }
    queues.asked_at = Some(now);
    drop(queues);
    let Some(holders) = id.holders(&view.layout) else { return };
    // During a move, a former target may lead.
    let may_lead =
        |node: &&NodeId| **node != local.me && (holders.next.is_some() || holders.of(**node).is_some());
    view.layout
        .nodes()
        .keys()
        .filter(may_lead)
        .for_each(|node| _ = shard.host.send(*node, id, &Body::FindLeader));
}

/// Takes the outcomes of jobs that were sent in a term.
pub(crate) fn ran(shard: &Shard, from: Leader, commit: u64, outcomes: Vec<(u64, Outcome)>) {
    let (mut answers, mut queues) = (shard.answers(), shard.queues.lock());
    queues.note_commit(from.term, commit);
    // A job that was sent again has only the outcome of its last attempt.
    let take = |(number, outcome)| {
        queues.sent.get(&number).filter(|sent| sent.attempt.term == from.term)?;
        Some((queues.sent.remove(&number)?.job, outcome))
    };
    let (unrun, done): (Vec<_>, Vec<_>) =
        outcomes.into_iter().filter_map(take).partition(|(_, outcome)| matches!(outcome, Outcome::NotRun));
    if !unrun.is_empty() {
        if queues.leader == Some(from) {
            queues.lose(from.node, &mut answers);
        }
        queues.put_back(unrun.into_iter().map(|(job, _)| job));
        shard.wake(&queues);
    }
    drop(queues);
    for (job, outcome) in done {
        match outcome {
            Outcome::Done(response) => answers.give_response(job, response),
            Outcome::Failed(error) => answers.give(job, Err(error)),
            Outcome::NotRun => answers.give_up(job),
        }
    }
}

/// Restarts the time of jobs that their leader is at work on. If it falls silent, they end after one request timeout.
pub(crate) fn keep_waiting(shard: &Shard, term: u64, numbers: &[u64]) {
    let local = &shard.host.local;
    let now = local.now();
    let mut queues = shard.queues.lock();
    for number in numbers {
        if let Some(sent) = queues.sent.get_mut(number)
            && sent.attempt.term == term
            && now < sent.job.deadline
        {
            sent.job.postpone(local, now.after(local.timeouts.request));
            sent.at = now;
        }
    }
}

/// Sends one message with jobs. Returns whether more may wait.
fn forward_some(shard: &Shard) -> bool {
    let (local, mut answers) = (&shard.host.local, shard.answers());
    let mut queues = shard.queues.lock();
    let Some(leader) = queues.leader.filter(|leader| leader.node != local.me) else { return false };
    let queues_now = &mut *queues;
    let mut waiting =
        queues_now.writes.drain(..).chain(queues_now.reads.drain(..)).collect::<Vec<_>>().into_iter();
    drop(queues);
    let now = local.now();
    // The leader takes the epoch of this view for that of all jobs, so each must be valid in it.
    let view = local.view();
    let mut jobs = Vec::new();
    let mut forwarded = Vec::new();
    let mut bytes = 0;
    while let Some(job) = (bytes < MESSAGE_BYTES).then(|| waiting.next()).flatten() {
        let Some(mut job) = answers.send_back(job) else { continue };
        match job.check_labels(&view, shard.id.bucket).and_then(|()| job.task.encode()) {
            Ok(task) => {
                bytes += match &task {
                    EncodedTask::Request(encoded) | EncodedTask::Pipeline(encoded) => 32 + encoded.len(),
                    EncodedTask::Admin(_) => 64,
                    EncodedTask::Step(step) => step.bytes(),
                };
                forwarded.push(describe(shard, &job, (leader.node, now), task));
                jobs.push(job);
            }
            Err(error) => answers.give(job, Err(error)),
        }
    }
    let origin = view.layout.nodes().get(&local.me).map_or(0, |entry| entry.raft_id);
    let message = Body::Run { term: leader.term, origin, jobs: forwarded };
    // The lock keeps the answer and a new leader out until the jobs are noted.
    let (has_more, mut queues) = (waiting.len() > 0, shard.queues.lock());
    queues.put_back(waiting);
    if jobs.is_empty() {
        return false;
    }
    if queues.leader != Some(leader) || !shard.host.send_under(leader.node, shard.id, &message, view.epoch())
    {
        queues.put_back(jobs.into_iter());
        match queues.leader == Some(leader) {
            true => queues.lose(leader.node, &mut answers),
            false => shard.wake(&queues),
        }
        return false;
    }
    shard.host.requests().metrics.forwarded.inc_by(jobs.iter().map(|job| job.task.attempted() as u64).sum());
    let attempt = Doubt { term: leader.term, after: queues.commit };
    queues.sent.extend(jobs.into_iter().map(|job| (job.number, Sent { job, attempt, at: now })));
    has_more
}

fn describe(shard: &Shard, job: &Job, (to, now): (NodeId, Moment), task: EncodedTask) -> Forwarded {
    let left = job.deadline.since(now);
    let left_ms = u32::try_from((left - left / ANSWER_SHARE).as_millis()).unwrap_or(u32::MAX);
    let end = job.deadline.min(now.after(left - left / ANSWER_SHARE));
    let deadline = shard.host.local.peering.known_deadline(to, end, now).map(|at| at.0);
    Forwarded { number: job.number, doubt: job.doubt, left_ms, deadline, task }
}
