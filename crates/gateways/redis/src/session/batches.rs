//! The batches of a pipeline: commands that go to the executor as one request, and whose replies return in one buffer.
//!
//! The commands of a batch have one shard or one hash tag, and run in order. The executor may answer only the first ones. The connection
//! sends the others once it has taken those replies, and the later requests for their shard are held back until then.
//!
//! Invariant: each command runs at most once. If a batch fails as a whole without effect, its commands run again one by one, so that the
//! error of one is not that of the others. A shard does that by itself, unless it lacks a record.

use std::mem::take;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, limits, planted};
use slipring_node::{
    Address, BatchAnswer, CallOptions, HeldBack, Internals, Mailbox, RequestDelivery as Delivery,
    begin_sequence, release_held_back, submit_to_batch,
};

use super::rules::KeyGroup;
use super::{SMALL_BYTES, Session};
use crate::executor::EXECUTOR;
use crate::executor::batch::{Batch, CallKind, OpenBatch};
use crate::executor::replies::{Replies, Response};

/// The most commands of a batch in a quorum bucket.
const QUORUM_COMMANDS_MAX: usize = 64;
/// A batch takes no more commands once it has so many bytes.
const BYTES_MAX: usize = 256 * 1024;
/// An idle connection keeps the memory for so many batches.
const BATCHES_KEPT: usize = 8;

/// The index of a batch in its pipeline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchId(u32);

/// The request that follows a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    WritingScript,
    Other,
}

/// The state of the oldest reply of a batch.
pub(super) enum NextReply {
    Missing,
    Written,
    /// It is large, or needs more than a copy.
    Taken(Box<Result<Response, Error>>),
}

/// The batches of one pipeline.
#[derive(Default)]
pub(super) struct Batches {
    all: Vec<PendingBatch>,
    /// The batches that take more commands: one for each shard, or a single one in a quorum bucket.
    open: Vec<BatchId>,
    mailbox: Mailbox<BatchAnswer<Replies>>,
}

pub(super) struct PendingBatch {
    pub(super) id: BatchId,
    /// Whether it takes the string commands on a hot key, and stays open beside those on other keys.
    pub(super) is_hot: bool,
    is_for_shard: bool,
    has_read: bool,
    /// The first key of its first command.
    key: Bytes,
    group: KeyGroup,
    /// Its commands until it is submitted, and afterwards.
    open: OpenBatch,
    closed: Option<Batch>,
    /// The number of commands that have a reply or an error.
    answered: usize,
    /// The number of commands in the last attempt.
    sent: usize,
    answer: Option<Delivery<BatchAnswer<Replies>>>,
    /// The replies of the last attempt. The first ones, up to `written`, have left.
    replies: Replies,
    written: usize,
    /// The memory that these replies take in the pipeline.
    counted_bytes: usize,
    /// The failure of the last attempt.
    failure: Option<Error>,
    /// Whether the commands must run one by one.
    is_divided: bool,
    held_back: Option<HeldBack>,
}

impl PendingBatch {
    pub(super) fn has_room(&self) -> bool {
        let commands_max =
            if self.is_for_shard { limits::PIPELINE_IN_FLIGHT_MAX } else { QUORUM_COMMANDS_MAX };
        self.open.len() < commands_max && self.open.bytes() < BYTES_MAX
    }

    fn commands(&self) -> &Batch {
        self.closed.as_ref().expect("a batch is submitted before its first reply")
    }

    /// The commands of the next attempt.
    fn next_attempt(&mut self) -> Batch {
        self.sent = if self.is_divided { 1 } else { self.commands().len() - self.answered };
        self.commands().part(self.answered..self.answered + self.sent)
    }

    fn receive(&mut self, answer: Result<BatchAnswer<Replies>, Error>) {
        let BatchAnswer { result, held_back } = answer.unwrap_or_else(|error| Err(error).into());
        self.held_back = self.held_back.take().or(held_back);
        // Otherwise, later requests for the shard may have run already.
        let keeps_order = !self.is_for_shard || self.held_back.is_some();
        match result {
            Ok(replies)
                if replies.len() == self.sent || keeps_order && (1..self.sent).contains(&replies.len()) =>
            {
                self.answered += replies.len();
                self.counted_bytes = replies.bytes();
                self.replies = replies;
                self.written = 0;
            }
            Err(error) if self.sent > 1 && keeps_order && !is_shared(&error) => self.is_divided = true,
            failed => {
                self.answered += self.sent;
                self.failure = Some(failed.err().unwrap_or_else(Response::missing));
            }
        }
    }

    /// Moves past a reply. Returns the memory that is free now.
    #[inline]
    fn advance(&mut self) -> usize {
        self.written += 1;
        if self.written < self.replies.len() {
            return 0;
        }
        self.replies = Replies::default();
        take(&mut self.counted_bytes)
    }
}

impl Batches {
    #[inline]
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The number of batches with a command that only reads.
    pub(super) fn reading(&self) -> usize {
        self.all.iter().filter(|batch| batch.has_read).count()
    }

    #[inline]
    pub(super) fn open_for(&self, group: KeyGroup) -> Option<&PendingBatch> {
        self.open.iter().filter_map(|id| self.all.get(id.0 as usize)).find(|batch| batch.group == group)
    }

    /// The commands of a batch that was submitted.
    pub(super) fn commands(&mut self, id: BatchId) -> Batch {
        self.get(id).commands().clone()
    }

    /// Marks the newest batch as that of a hot key.
    pub(super) fn mark_hot(&mut self) {
        if let Some(batch) = self.all.last_mut() {
            batch.is_hot = true;
        }
    }

    /// Forgets the batches, which must have given all their replies.
    #[inline]
    pub(super) fn clear(&mut self) {
        assert!(self.open.is_empty(), "an open batch has a pending reply");
        if !self.all.is_empty() {
            self.all.clear();
            self.all.shrink_to(BATCHES_KEPT);
        }
    }

    /// Adds a command to an open batch, and returns its index there.
    #[inline]
    pub(super) fn push(
        &mut self,
        id: BatchId,
        call: CallKind,
        words: impl ExactSizeIterator<Item = Bytes>,
    ) -> usize {
        let batch = self.get(id);
        batch.has_read |= call.is_read;
        batch.open.push(call, words);
        batch.open.len() - 1
    }

    #[inline]
    fn get(&mut self, id: BatchId) -> &mut PendingBatch {
        self.all.get_mut(id.0 as usize).expect("a batch stays until its pipeline is empty")
    }
}

impl Session {
    /// The batch that takes the next command: the open one of its keys, or a new one.
    #[inline]
    pub(super) fn batch_for(&mut self, group: KeyGroup, key: Option<&Bytes>, call: &CallKind) -> BatchId {
        // A shard checks the client's own choices once for each batch, and any replica may answer a batch of stale reads.
        let may_mix = |batch: &PendingBatch| {
            !batch.is_for_shard
                || batch.open.is_read() == call.is_read
                || self.choices.options == CallOptions::default() && !reorders_requests()
        };
        if let Some(batch) =
            self.pipeline.batches.open_for(group).filter(|batch| batch.has_room() && may_mix(batch))
        {
            if let Some(key) = key {
                // The batch itself counts as its first write, or else as its first read.
                Internals::of(&self.node).note_shared_use(
                    self.bucket,
                    key,
                    call.is_read || batch.open.is_read(),
                );
            }
            return batch.id;
        }
        let next = if call.is_script() && !call.is_read { Next::WritingScript } else { Next::Other };
        self.submit_open(next, |batch| !batch.is_for_shard || batch.group == group);
        let id = BatchId(self.pipeline.batches.all.len() as u32);
        self.pipeline.batches.open.push(id);
        self.pipeline.batches.all.push(PendingBatch {
            id,
            is_hot: false,
            is_for_shard: self.rules.grouping.keeps_order(),
            has_read: false,
            key: key.cloned().unwrap_or_default(),
            group,
            open: OpenBatch::default(),
            closed: None,
            answered: 0,
            sent: 0,
            answer: None,
            replies: Replies::default(),
            written: 0,
            counted_bytes: 0,
            failure: None,
            is_divided: false,
            held_back: None,
        });
        id
    }

    /// Submits all open batches.
    pub(super) fn submit_batches(&mut self) {
        self.submit_open(Next::Other, |_| true);
    }

    /// Submits the batches that must precede a request to a service. The route has found the others to be independent of it.
    #[inline(always)]
    pub(super) fn submit_earlier_batches(&mut self) {
        if self.pipeline.batches.has_open() {
            self.submit_open(Next::Other, |batch| batch.is_for_shard || !batch.is_hot);
        }
    }

    fn submit_open(&mut self, next: Next, is_due: impl Fn(&PendingBatch) -> bool) {
        let mut at = 0;
        while let Some(&id) = self.pipeline.batches.open.get(at) {
            if is_due(self.pipeline.batches.get(id)) {
                self.pipeline.batches.open.remove(at);
                self.submit_batch(id, next);
            } else {
                at += 1;
            }
        }
    }

    fn submit_batch(&mut self, id: BatchId, next: Next) {
        let pipeline = &mut self.pipeline;
        let Batches { all, mailbox, .. } = &mut pipeline.batches;
        let batch = all.get_mut(id.0 as usize).expect("the batch was open");
        pipeline.in_flight.has_submitted = true;
        let commands = take(&mut batch.open).close();
        batch.sent = commands.len();
        batch.closed = Some(commands.clone());
        if let Err(error) = self.staleness.check_batch(&self.node, &commands) {
            batch.answer = Some(Delivery::Ready(Err(error)));
            return;
        }
        // The only copy runs its requests one after another, so its scripts would use up the timeouts of other requests.
        let delays_others = !batch.is_for_shard
            && commands.has_script()
            && !Internals::of(&self.node).gains_from_batch(self.bucket, &batch.key);
        if delays_others && next == Next::WritingScript {
            begin_sequence(&mut pipeline.requests);
        }
        let arrival = &pipeline.requests.arrival();
        let position = commands.requests().next().and_then(|first| first.call.position);
        let address = Address {
            arrival,
            bucket: self.bucket,
            key: &batch.key,
            position,
            options: &self.choices.options,
        };
        batch.answer = Some(submit_to_batch(&mut pipeline.requests, mailbox, &EXECUTOR, address, commands));
        if delays_others && next == Next::Other {
            pipeline.requests.run();
        }
    }

    /// Writes or takes the reply to the oldest command of a batch, if it has arrived.
    #[inline]
    pub(super) fn try_next_of_batch(&mut self, id: BatchId) -> NextReply {
        let Batches { all, mailbox, .. } = &mut self.pipeline.batches;
        if let Some(PendingBatch { answer: Some(Delivery::Posted(ticket)), .. }) = all.get_mut(id.0 as usize)
        {
            let Some(answer) = mailbox.try_take(ticket) else { return NextReply::Missing };
            self.receive(id, answer);
        }
        let batch = self.pipeline.batches.get(id);
        let next = match batch.replies.get(batch.written) {
            Some(reply) if reply.details.is_none() && reply.bytes.len() <= SMALL_BYTES => {
                self.writer.counts.add_reply(reply.bytes, reply.lookups);
                self.writer.out.extend_from_slice(reply.bytes);
                NextReply::Written
            }
            Some(_) => {
                NextReply::Taken(Box::new(batch.replies.take(batch.written).ok_or_else(Response::missing)))
            }
            None => {
                let failure = if batch.is_divided { batch.failure.take() } else { batch.failure.clone() };
                return failure.map_or(NextReply::Missing, |error| NextReply::Taken(Box::new(Err(error))));
            }
        };
        let freed = batch.advance();
        self.pipeline.release(freed);
        next
    }

    /// Waits for the answer to the last attempt of a batch, or makes another attempt.
    pub(super) async fn wait_for_batch(&mut self, id: BatchId) {
        let batch = self.pipeline.batches.get(id);
        let answer = match batch.answer.take() {
            Some(answer) => answer.wait(&self.pipeline.batches.mailbox).await,
            None => Box::pin(self.attempt_again(id)).await,
        };
        self.receive(id, answer);
    }

    /// The request batch takes no request while it has unanswered ones, so a further attempt goes alone.
    async fn attempt_again(&mut self, id: BatchId) -> Result<BatchAnswer<Replies>, Error> {
        let batch = self.pipeline.batches.get(id);
        let commands = batch.next_attempt();
        let key = batch.key.clone();
        self.staleness.check_batch(&self.node, &commands)?;
        Ok(self.send(key, commands).await.into())
    }

    fn receive(&mut self, id: BatchId, answer: Result<BatchAnswer<Replies>, Error>) {
        let batch = self.pipeline.batches.get(id);
        batch.answer = None;
        batch.receive(answer);
        let is_finished = batch.answered == batch.commands().len();
        let held_back = batch.held_back.take_if(|_| is_finished);
        let bytes = batch.counted_bytes;
        self.pipeline.value_bytes += bytes;
        if let Some(held_back) = held_back {
            release_held_back(&self.pipeline.requests, held_back, self.staleness.check_write(&self.node));
        }
    }
}

/// Whether the failure of a batch holds for each of its commands: they may have run, or the bucket does not answer.
fn is_shared(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::OutcomeUnknown | ErrorKind::Unavailable)
}

/// These planted bugs swap the requests of a pipeline, so they need its reads and writes in different batches.
fn reorders_requests() -> bool {
    // Planted bug: a read of a shard does not wait for the earlier writes of its pipeline.
    // Planted bug: a write to a shard takes effect before an earlier read of its pipeline.
    planted("ReadOvertakesWrite") || planted("WriteOvertakesRead")
}
