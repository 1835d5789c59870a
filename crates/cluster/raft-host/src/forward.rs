//! Sends the jobs of this node to the leaders of their shards on other nodes, and finds those leaders.
//!
//! One task does that for all shards, so each leading node gets one message. It is not the driver, which a hanging disk can block.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::{Moment, NodeId};
use slipring_replica::View;
use slipring_wire::{Message, Request};

use crate::host::ShardHost;
use crate::job::{Job, MESSAGE_BYTES};
use crate::message::{Body, Doubt, EncodedTask, Forwarded, Outcome, encode};
use crate::outbox::{EnvelopeId, Outbox};
use crate::queues::{LeaderId, Queues, Sent};
use crate::shard::{ReadyLists, Shard};

/// The backoff between two questions for the leader.
const ASK_BACKOFF: Duration = Duration::from_millis(40);
/// If a job has no answer for this long, the shard may have a leader that this node has not heard of.
const SUSPICIOUS: Duration = Duration::from_millis(300);
/// A job's remaining time divided by this is reserved for the return trip of its answer.
const ANSWER_SHARE: u32 = 10;
/// A round takes no further shard after it has encoded this many bytes.
const ROUND_BYTES: usize = 4 * MESSAGE_BYTES;
/// The most members that are asked to reach a possible leader for this node.
const RELAYS_MAX: usize = 2;

/// The jobs of one shard in a message that has not left yet.
struct Posted<'s> {
    shard: &'s Shard,
    leader: LeaderId,
    envelope: EnvelopeId,
    numbers: Vec<u64>,
}

/// Forwards jobs until the node stops.
pub(crate) async fn run(host: Arc<ShardHost>, lists: Arc<ReadyLists>) {
    let mut ready = Vec::new();
    loop {
        lists.forwarder.wait().await;
        // Yield, so that all connections with input add their jobs to the same message. A message costs more than polling the sockets.
        tokio::task::yield_now().await;
        lists.forwarder.take(&mut ready);
        forward_all(&host, &ready);
        ready.clear();
    }
}

fn forward_all(host: &ShardHost, shards: &[Arc<Shard>]) {
    // The leaders assume the epoch of this view for all jobs, so each job must be valid in it.
    let view = host.local.view();
    let mut outbox = Outbox::new(&view);
    let mut posted = Vec::new();
    let mut bytes = 0;
    for shard in shards {
        if bytes >= ROUND_BYTES {
            shard.wake_forwarder();
            continue;
        }
        if shard.passes_jobs_on() {
            shard.pass_waiting_on();
        }
        let Some((leader, numbers, message)) = take_jobs(shard, &view) else { continue };
        bytes += message.bytes();
        let envelope = outbox.push(host, leader.node, shard.id, &message);
        if !posted.iter().any(|earlier: &Posted<'_>| earlier.envelope == envelope) {
            host.metrics.job_messages.inc();
        }
        posted.push(Posted { shard, leader, envelope, numbers });
    }
    let unsent = outbox.send(&host.local);
    for Posted { shard, leader, numbers, .. } in
        posted.into_iter().filter(|posted| unsent.contains(&posted.envelope))
    {
        ran(shard, leader, 0, numbers.into_iter().map(|number| (number, Outcome::NotRun)).collect());
    }
    let now = host.local.now();
    for shard in shards {
        let queues = shard.queues.lock();
        let is_slow = queues.sent.first_key_value().is_some_and(|(_, sent)| now.since(sent.at) > SUSPICIOUS);
        let is_lost = queues.leader.is_none() && queues.len() > 0;
        drop(queues);
        if is_slow || is_lost {
            find_leader(shard);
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
    let members = || view.layout.nodes().keys();
    let is_relay = |node: &&NodeId| **node != local.me && local.peering.is_reachable(**node);
    for node in members().filter(may_lead) {
        if local.peering.is_reachable(*node) {
            shard.host.send(*node, id, &Body::FindLeader);
            continue;
        }
        // The other replicas must reach their leader, so they come first.
        let mut relays: Vec<_> = members().filter(is_relay).collect();
        relays.sort_by_key(|relay| holders.of(**relay).is_none());
        for via in relays.into_iter().take(RELAYS_MAX) {
            let question = Request::Shard(encode(&(id, Body::FindLeader)));
            local.peering.send_via(*via, *node, Message::request(0, question));
        }
    }
}

/// Takes the outcomes of jobs that were sent in a term.
pub(crate) fn ran(shard: &Shard, from: LeaderId, commit: u64, outcomes: Vec<(u64, Outcome)>) {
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

/// Extends the deadlines of jobs that their leader is still running. If it falls silent, they end after one request timeout.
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

/// Notes the first waiting jobs as sent. Returns their leader, their numbers and their message.
fn take_jobs(shard: &Shard, view: &View) -> Option<(LeaderId, Vec<u64>, Body)> {
    let local = &shard.host.local;
    let mut answers = shard.answers();
    let mut queues = shard.queues.lock();
    let leader = queues.leader.filter(|leader| leader.node != local.me)?;
    // A job that has arrived during this round may rely on a later layout than the message states.
    if local.routing.load().epoch() != view.epoch() {
        shard.wake_forwarder();
        return None;
    }
    let Queues { writes, reads, .. } = &mut *queues;
    let mut waiting = writes.drain(..).chain(reads.drain(..)).collect::<Vec<_>>().into_iter();
    drop(queues);
    let now = local.now();
    let mut jobs = Vec::with_capacity(waiting.len());
    let mut forwarded = Vec::with_capacity(waiting.len());
    let mut bytes = 0;
    while let Some(job) = (bytes < MESSAGE_BYTES).then(|| waiting.next()).flatten() {
        let Some(mut job) = answers.send_back(job) else { continue };
        match job.check_labels(view, shard.id.bucket).and_then(|()| job.task.encode()) {
            Ok(task) => {
                bytes += task.bytes();
                forwarded.push(describe(shard, &job, (leader.node, now), task));
                jobs.push(job);
            }
            Err(error) => answers.give(job, Err(error)),
        }
    }
    let has_more = waiting.len() > 0;
    let mut queues = shard.queues.lock();
    queues.put_back(waiting);
    if queues.leader != Some(leader) {
        queues.put_back(jobs.into_iter());
        shard.wake(&queues);
        return None;
    }
    if has_more {
        shard.wake_forwarder();
    }
    if jobs.is_empty() {
        return None;
    }
    shard.host.requests().metrics.forwarded.inc_by(jobs.iter().map(|job| job.task.attempted() as u64).sum());
    let numbers = jobs.iter().map(|job| job.number).collect();
    // They are noted before they leave, so that neither their answer nor a new leader can miss them.
    let attempt = Doubt { term: leader.term, after: queues.commit };
    queues.sent.extend(jobs.into_iter().map(|job| (job.number, Sent { job, attempt, at: now })));
    let origin = view.layout.nodes().get(&local.me).map_or(0, |entry| entry.raft_id);
    Some((leader, numbers, Body::Run { term: leader.term, origin, jobs: forwarded }))
}

fn describe(shard: &Shard, job: &Job, (to, now): (NodeId, Moment), task: EncodedTask) -> Forwarded {
    let left = job.deadline.since(now);
    let left_ms = u32::try_from((left - left / ANSWER_SHARE).as_millis()).unwrap_or(u32::MAX);
    let end = job.deadline.min(now.after(left - left / ANSWER_SHARE));
    let deadline = shard.host.local.peering.known_deadline(to, end, now).map(|at| at.0);
    Forwarded { number: job.number, doubt: job.doubt, left_ms, deadline, task }
}
