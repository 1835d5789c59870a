//! Passes the messages of other nodes to their shard.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Error, NodeId};
use slipring_requests::check_epoch;
use slipring_wire::Reply;

use crate::job::{Job, Peer, Task};
use crate::message::{Body, Forwarded, Outcome, encode};
use crate::queues::{Event, LeaderId};
use crate::shard::{Report, Shard, is_full, overloaded};
use crate::sizes::SizeReport;
use crate::split_cost::SplitCost;
use crate::watch::Depth;
use crate::{fill, forward, splitter, uses, watch};

/// Handles a message. `id` is its number, for the answer to a question. `epoch` is that of the sender's layout.
pub(crate) fn receive(shard: &Arc<Shard>, (from, id): (NodeId, u64), body: Body, epoch: u64) {
    let (host, own) = (&shard.host, || Arc::clone(shard));
    match body {
        // A node that has missed a reassignment of bucket names or numbers would serve its clients from the wrong bucket, so it must
        // not lead.
        Body::Raft(envelope)
            if !envelope.message.is_answer()
                && check_epoch(&host.local.routing.load(), shard.id.bucket, epoch).is_err() => {}
        Body::Raft(envelope) => shard.post(Event::Raft(from, envelope)),
        Body::Checksum(sum) => shard.post(Event::Checksum(sum)),
        Body::Size(size) => host.sizes.note(shard.id, SizeReport { size, bands: None }),
        Body::RankedSize(size, bands) => {
            host.sizes.note(shard.id, SizeReport { size, bands: bands.map(Arc::from) })
        }
        Body::Uses(list) => uses::receive(shard, &list),
        Body::Transactions(notice) => shard.post(Event::Transactions(notice)),
        Body::Wake { number, name } => {
            if !shard.wake_client(number, &name) {
                host.send(from, shard.id, &Body::Unwoken { name });
            }
        }
        Body::Unwoken { name } => shard.post(Event::Unwoken(name)),
        Body::FindLeader => {
            let queues = shard.queues.lock();
            if let Some(LeaderId { term, .. }) = queues.leader.filter(|leader| leader.node == host.local.me) {
                host.send(from, shard.id, &Body::Leads { term, commit: queues.commit });
            }
        }
        Body::Leads { term, commit } => shard.follow(LeaderId { node: from, term }, commit),
        Body::Run { term, origin, jobs } => accept(shard, (from, origin), term, epoch, jobs),
        Body::Ran { term, commit, outcomes } => {
            forward::ran(shard, LeaderId { node: from, term }, commit, outcomes)
        }
        Body::Running { term, numbers } => forward::keep_waiting(shard, term, &numbers),
        Body::Page { from: first, to, applied } => {
            answer(shard, (from, id), fill::serve(own(), first..=to, applied));
        }
        Body::Changes { after, filter } => {
            answer(shard, (from, id), watch::serve(own(), after, filter, Depth::Values))
        }
        Body::DetailedChanges { after, filter } => {
            answer(shard, (from, id), watch::serve_detailed(own(), after, filter))
        }
        Body::Entries { after } => {
            // The replica may be locked for long, and the connection must not wait.
            let asked = own();
            answer(shard, (from, id), async move { crate::backup::serve(&asked, after) });
        }
        Body::Save { from: first, applied } => {
            answer(shard, (from, id), crate::backup::save(own(), first, applied))
        }
        Body::ParentLog => answer(shard, (from, id), std::future::ready(Ok(shard.parent_log()))),
        Body::SplitCost => answer(shard, (from, id), std::future::ready(Ok(SplitCost::of_replica(shard)))),
        Body::SplitStats => answer(shard, (from, id), std::future::ready(splitter::stats(shard))),
        Body::Strays { from: first, revision } => {
            answer(shard, (from, id), splitter::strays(own(), first, revision))
        }
        Body::Poll => {
            let polled = own();
            answer(shard, (from, id), async move { crate::poll::serve(&polled) });
        }
        Body::NodeHeartbeat(_) => unreachable!("the caller takes the messages for several shards"),
        Body::Hold(hold) => crate::backup::note_hold(shard, hold),
        Body::Report { epoch } => {
            let report = shard.report.lock().clone();
            let is_known = host.local.view().epoch() >= epoch && !matches!(report, Report::Closed);
            let report = if is_known {
                Ok((shard.heard(), shard.candidate()))
            } else {
                Err(Error::unavailable("the replica is not open yet"))
            };
            answer(shard, (from, id), std::future::ready(report));
        }
    }
}

fn answer<A: serde::Serialize>(
    shard: &Shard,
    (to, id): (NodeId, u64),
    work: impl Future<Output = Result<A, Error>> + Send + 'static,
) {
    let peering = Arc::clone(&shard.host.local.peering);
    shard.host.local.peering.tasks.spawn("question about a shard", async move {
        let answer: Result<Bytes, Error> = work.await.map(|answer| encode(&answer));
        peering.answer(to, id, answer.map_or_else(Reply::from, Reply::Executed));
    });
}

/// Queues the jobs of a peer, if this node leads in their term.
fn accept(shard: &Shard, (node, origin): (NodeId, u64), term: u64, epoch: u64, forwarded: Vec<Forwarded>) {
    let (host, mut answers) = (&shard.host, shard.answers());
    let (now, mut jobs) = (host.local.now(), Vec::with_capacity(forwarded.len()));
    host.local.stores.budget.serves();
    for one in forwarded {
        let (number, deadline, doubt) = (one.number, one.deadline(now), one.doubt);
        let peer = Some(Box::new(Peer { node, origin, term, response: None, is_postponed: false }));
        match Task::decode(host, one.task) {
            Ok(task) => jobs.push(Job {
                task,
                number,
                deadline,
                epoch,
                doubt,
                peer,
                wait: None,
                is_long: false,
                yielded_at: None,
                needs_tick: false,
            }),
            Err(error) => answers.tell((node, term), number, Outcome::Failed(error)),
        }
    }
    let mut queues = shard.queues.lock();
    let (leads, mut must_wake) =
        (queues.leader == Some(LeaderId { node: host.local.me, term }) && !shard.passes_jobs_on(), false);
    for job in jobs {
        match leads {
            false => drop(answers.send_back(job)),
            true if is_full(&queues) => answers.give(job, Err(overloaded())),
            true => must_wake |= queues.push(job),
        }
    }
    if must_wake {
        shard.wake(&queues);
    }
}
