//! Passes replies, lost peers and timers to the requests that wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_peering::Outcome;
use slipring_replication::{ReadInput, WriteInput};
use slipring_wire::Reply;

use crate::batching::batch::Batch;
use crate::batching::members::Members;
use crate::batching::{read, start, write};
use crate::durability;
use crate::failure::not_sent_in_time;
use crate::in_flight::table::Timer;
use crate::in_flight::{Entry, Forward, Forwarded, Nodes, Work};
use crate::memory::limit_summaries;
use crate::requests::Requests;

/// The interval between two checks of the timers. All timeouts of requests have this resolution.
const TICK: Duration = Duration::from_millis(10);
/// The further rest while no request has a timer. It ends, because a shared batch may have lost its first connection.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// The kind of request that a reply belongs to.
enum Waiting {
    Read,
    Write,
    /// The request is over, because another node has coordinated it.
    Forward,
    /// The request has asked no peer yet.
    Parked,
}

impl Requests {
    /// Starts the workers. Buffered writes are on disk after `sync_interval` at the latest.
    pub fn start(self: &Arc<Self>, sync_interval: Duration) {
        self.count_buckets(&self.local.view());
        let tasks = &self.local.peering.tasks;
        tasks.run("request timers", Arc::clone(self).run_timers());
        tasks.run("sync", durability::sync(Arc::clone(self), sync_interval));
    }

    /// Passes a reply to its request, if the request was sent to that peer. Other replies are counted and dropped.
    pub fn replied(self: &Arc<Self>, from: NodeId, id: u64, reply: Reply) {
        if self.batches.issues(id) {
            return self.batch_replied(from, id, reply);
        }
        if let Reply::ExecutedOne { index, response } = reply {
            return self.member_replied((from, id), index as usize, response);
        }
        let is_stale = matches!(reply, Reply::Stale { .. });
        let waiting = self.in_flight.with(id, |entry| match (entry.asked(from), &*entry) {
            (None, _) | (_, Entry::Parked(_)) => (None, false),
            (Some(asked), Entry::Read { .. }) => (Some((Waiting::Read, asked)), is_stale),
            (Some(asked), Entry::Write(_)) => (Some((Waiting::Write, asked)), false),
            (Some(asked), Entry::Forward(_)) => (Some((Waiting::Forward, asked)), true),
        });
        let metrics = &self.local.peering.metrics;
        match waiting {
            None => drop(metrics.replies_late.inc()),
            Some((None | Some((Waiting::Parked, _)), _)) => metrics.note_unasked(from),
            Some((Some((Waiting::Read, from)), entry)) => self.read_replied(id, from, reply, entry),
            Some((Some((Waiting::Write, from)), _)) => self.write_replied(id, from, reply),
            Some((Some((Waiting::Forward, _)), entry)) => {
                if let Some(Entry::Forward(forward)) = entry {
                    self.forward_replied(forward, reply);
                }
            }
        }
    }

    fn batch_replied(self: &Arc<Self>, from: NodeId, id: u64, reply: Reply) {
        let metrics = &self.local.peering.metrics;
        match (self.batch_waiting_for(from, id), reply) {
            (None, _) => drop(metrics.replies_late.inc()),
            (Some(None), _) => metrics.note_unasked(from),
            (Some(Some(Waiting::Read)), Reply::DigestMany(digests)) => read::digested(self, id, &digests),
            (Some(Some(Waiting::Read)), _) => read::split(self, id),
            (Some(Some(_)), reply) => write::replied(self, id, from, reply),
        }
    }

    /// The kind of a batch if it has asked a peer. Returns `None` if the batch is gone.
    fn batch_waiting_for(&self, peer: NodeId, id: u64) -> Option<Option<Waiting>> {
        let waiting = self.batches.with(id, |batch| {
            let kind = if matches!(batch, Batch::Reads(_)) { Waiting::Read } else { Waiting::Write };
            (batch.has_asked(peer).then_some(kind), false)
        });
        Some(waiting?.0)
    }

    fn read_replied(self: &Arc<Self>, id: u64, from: NodeId, reply: Reply, removed: Option<Entry>) {
        let input = match reply {
            Reply::Digest(digest) => ReadInput::Digested { from, digest },
            Reply::Cell(cell) => ReadInput::Fetched { from, cell },
            Reply::Stored => ReadInput::Repaired { from },
            Reply::Stale { epoch } => {
                if let Some(Entry::Read { work, .. }) = removed {
                    self.submit_again(work, epoch);
                }
                return;
            }
            refusal => {
                let is_overloaded = matches!(refusal, Reply::Failed { kind: ErrorKind::Overloaded, .. });
                self.in_flight.note_overload(id, is_overloaded);
                ReadInput::Failed { from }
            }
        };
        self.drive_read(id, input);
    }

    fn write_replied(self: &Arc<Self>, id: u64, from: NodeId, reply: Reply) {
        match reply {
            Reply::Stored => self.drive_write(id, WriteInput::Acked { from }),
            Reply::Stale { epoch } => self.send_again(id, from, epoch),
            Reply::Overtaken { cell } => self.overtaken(id, from, &cell),
            _ => self.drive_write(id, WriteInput::Failed { from }),
        }
    }

    /// Answers one request of a forwarded batch, which has a large response.
    fn member_replied(self: &Arc<Self>, (from, id): (NodeId, u64), index: usize, response: Bytes) {
        let taken = self.in_flight.with(id, |entry| match entry {
            Entry::Forward(Forward { requests: Forwarded::Batch(members), to, .. }) if *to == from => {
                (members.take(index), false)
            }
            _ => (None, false),
        });
        match taken {
            Some((Some(work), _)) => {
                self.finish_forward(work, &Nodes::from_slice(&[from]), Ok(response));
            }
            Some((None, _)) => self.local.peering.metrics.note_unasked(from),
            None => drop(self.local.peering.metrics.replies_late.inc()),
        }
    }

    fn forward_replied(self: &Arc<Self>, forward: Forward, reply: Reply) {
        let (from, after) = (forward.to, self.local.now().since(forward.params().began));
        let is_given = match (forward.requests, reply) {
            (Forwarded::Single(work), Reply::Executed(response)) => {
                self.finish_forward(work, &forward.tried, Ok(response))
            }
            (Forwarded::Batch(members), Reply::ExecutedMany(all)) if all.len() == members.len() => {
                self.finish_batch(members, &forward.tried, all)
            }
            // One invalid request must not fail the others, so each is sent again alone.
            (Forwarded::Batch(members), Reply::Failed { kind: ErrorKind::Invalid, .. }) => {
                return self.submit_each(members);
            }
            (requests, reply) => self.forward_refused(Forward { requests, ..forward }, reply),
        };
        if is_given {
            self.judge(from, Outcome::Given { after });
        }
    }

    /// Answers the clients of a forwarded batch. Returns `false` if the coordinator has refused all requests.
    fn finish_batch(
        self: &Arc<Self>,
        mut members: Members,
        tried: &Nodes,
        all: Vec<Result<Bytes, Error>>,
    ) -> bool {
        let mut is_given = false;
        for (index, response) in all.into_iter().enumerate() {
            let Some(operation) = members.operations.get(index) else { continue };
            let Err(mut error) = response.and_then(|response| operation.take_response(response)) else {
                self.answer_member(&mut members, index, Ok(()));
                is_given = true;
                continue;
            };
            // A large response was lost. A read can run again.
            if members.params.is_read && error.kind == ErrorKind::OutcomeUnknown {
                error.kind = ErrorKind::Unavailable;
            }
            is_given |= members.take(index).is_some_and(|work| self.finish_forward(work, tried, Err(error)));
        }
        is_given
    }

    /// Handles a reply without responses. Returns whether it is the answer for a client.
    fn forward_refused(self: &Arc<Self>, forward: Forward, reply: Reply) -> bool {
        let mut is_given = false;
        let mut finish =
            |work, tried: &Nodes, response| is_given |= self.finish_forward(work, tried, response);
        match reply {
            Reply::Failed { kind, message } => {
                forward.each(|work, tried| finish(work, &tried, Err(Error::new(kind, message.clone()))));
            }
            Reply::NoService { message } => forward.each(|work, tried| {
                let error = Error::unavailable(message.clone());
                finish(Work { lacks_service: true, ..work }, &tried, Err(error));
            }),
            Reply::RolledBack => {
                let message =
                    "another node refuses the requests of this one, because its start is not its latest";
                forward.each(|work, tried| finish(work, &tried, Err(Error::unavailable(message))));
            }
            Reply::Stale { epoch } => forward.each(|work, _| self.submit_again(work, epoch)),
            // The peer violates the protocol, so its reply counts as no answer.
            _ => forward.each(|work, tried| self.forward_failed(work, tried, true)),
        }
        is_given
    }

    /// Answers the client of a forwarded request. Returns `false` if the coordinator has refused, and the next one is asked.
    fn finish_forward(
        self: &Arc<Self>,
        mut work: Work,
        tried: &Nodes,
        response: Result<Bytes, Error>,
    ) -> bool {
        match response.and_then(|response| work.operation.take_response(response)) {
            Err(error) if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Overloaded) => {
                self.submit(work, tried.clone(), Some(error));
                false
            }
            result => {
                // If every replica refuses, blame none. If one succeeds, blame those that refused.
                if let Some((_, refused)) =
                    tried.split_last().filter(|_| result.is_ok() && !work.lacks_service)
                {
                    refused.iter().for_each(|node| self.judge(*node, Outcome::Refused));
                }
                self.answer(work.operation, result);
                true
            }
        }
    }

    fn judge(&self, peer: NodeId, outcome: Outcome) {
        self.local.peering.judge(peer, outcome, self.local.timeouts.request);
    }

    /// Fails the parts of requests that were sent to a lost peer. A request that was never sent to the peer goes to
    /// another node.
    pub fn peer_lost(self: &Arc<Self>, peer: NodeId, unsent: &BTreeSet<u64>) {
        self.absences.note_gone(peer, &self.local.view().layout);
        for id in self.in_flight.ids() {
            let waiting = self.in_flight.with(id, |entry| match entry {
                Entry::Read { .. } => (Waiting::Read, false),
                Entry::Write(_) => (Waiting::Write, false),
                Entry::Forward(forward) => (Waiting::Forward, forward.to == peer),
                Entry::Parked(_) => (Waiting::Parked, false),
            });
            match waiting {
                Some((Waiting::Read, _)) => self.drive_read(id, ReadInput::Failed { from: peer }),
                Some((Waiting::Write, _)) => self.drive_write(id, WriteInput::Failed { from: peer }),
                Some((Waiting::Forward, Some(Entry::Forward(forward)))) => {
                    forward.each(|work, tried| match unsent.contains(&id) {
                        true => self.submit(work, tried, None),
                        false => self.forward_failed(work, tried, false),
                    });
                }
                _ => {}
            }
        }
        // Batches come last: their reads start again, perhaps on a new connection to the same peer.
        for id in self.batches.ids() {
            match self.batch_waiting_for(peer, id).flatten() {
                Some(Waiting::Read) => read::split(self, id),
                Some(_) => write::drive(self, id, WriteInput::Failed { from: peer }),
                None => {}
            }
        }
    }

    /// Ends requests at their deadline and starts abandoned shared batches, until the node stops.
    async fn run_timers(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TICK).await;
            // After a pause, the answers of peers wait in the sockets. A late write is stopped where it would get its timestamp.
            if self.local.peering.stalls.is_waking(self.local.now()) {
                continue;
            }
            self.tick();
            if !self.load.is_queueing() {
                tokio::select! {
                    biased;
                    () = self.in_flight.in_use() => {}
                    () = self.batches.in_use() => {}
                    () = tokio::time::sleep(IDLE_INTERVAL) => {}
                }
            }
        }
    }

    fn tick(self: &Arc<Self>) {
        self.load.tick(self.local.now(), self.local.timeouts.request);
        self.tenures.tick(self.local.now());
        let view = self.local.view();
        self.count_buckets(&view);
        // The task that reads a large key makes room itself, and spares that key.
        if self.summarizing.try_lock().is_ok() {
            limit_summaries(&view, None);
        }
        // A connection that has ended may have left its batches in a shared batch.
        self.shared_batches.all().for_each(|shared| start::start_abandoned(self, shared));
        let mut late = Vec::new();
        for (id, timer) in self.in_flight.due(self.local.now()) {
            match timer {
                Timer::Hedge => {
                    self.drive_read(id, ReadInput::AnswersLate);
                    self.drive_write(id, WriteInput::AnswersLate);
                }
                Timer::Deadline => late.extend(self.deadline_passed(id)),
            }
        }
        self.give_up_forwarded(late);
        for (id, timer) in self.batches.due(self.local.now()) {
            match timer {
                Timer::Hedge => read::hedge(self, id),
                Timer::Deadline => {
                    read::give_up(self, id);
                    write::drive(self, id, WriteInput::DeadlinePassed);
                }
            }
        }
    }

    /// Ends a request at its deadline. A forwarded request is returned instead, so that the caller ends all of them
    /// together.
    fn deadline_passed(self: &Arc<Self>, id: u64) -> Option<(u64, Entry)> {
        let waiting = self.in_flight.with(id, |entry| match entry {
            Entry::Read { .. } => (Waiting::Read, false),
            Entry::Write(_) => (Waiting::Write, false),
            Entry::Forward(_) => (Waiting::Forward, true),
            Entry::Parked(_) => (Waiting::Parked, false),
        });
        match waiting? {
            (Waiting::Read, _) => self.drive_read(id, ReadInput::DeadlinePassed),
            (Waiting::Write, _) => self.drive_write(id, WriteInput::DeadlinePassed),
            (Waiting::Parked, _) => self.reject_parked(id),
            (Waiting::Forward, entry) => return entry.map(|entry| (id, entry)),
        }
        None
    }

    /// Ends forwarded requests at their deadline. A request that was not yet sent to its peer has had no effect.
    fn give_up_forwarded(self: &Arc<Self>, late: Vec<(u64, Entry)>) {
        let mut of_peers: BTreeMap<NodeId, BTreeSet<u64>> = BTreeMap::new();
        for (id, entry) in &late {
            if let Entry::Forward(Forward { to, .. }) = entry {
                of_peers.entry(*to).or_default().insert(*id);
            }
        }
        for (peer, ids) in &mut of_peers {
            *ids = self.local.peering.withdraw(*peer, ids);
        }
        for (id, entry) in late {
            let Entry::Forward(forward) = entry else { continue };
            self.judge(forward.to, Outcome::None { after: self.local.now().since(forward.params().began) });
            let is_unsent = of_peers.get(&forward.to).is_some_and(|unsent| unsent.contains(&id));
            forward.each(|work, tried| match is_unsent {
                true => self.answer(work.operation, Err(not_sent_in_time())),
                false => self.forward_failed(work, tried, true),
            });
        }
    }
}
