//! The batches of a pipeline: commands that go to the executor as one request, and whose replies return in one buffer.
//!
//! The commands of a batch have one shard or one hash tag, and run in order. The executor may answer only the first ones. The connection
//! sends the others once it has taken those replies, and the later requests for their shard wait until then.
//! A connection uses its batches again, with their buffers. The batches of `EXEC` are the steps of its transaction, and have one attempt.
//!
//! Invariant: each command runs at most once. If a batch fails as a whole without effect, its commands run again one by one, so that the
//! error of one is not that of the others. A shard does that by itself, unless it lacks a record.

use std::mem::take;

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_model::{Error, ErrorKind, limits, planted};
use slipring_node::{
    Address, CallOptions, CommandsOutcome, Internals, Mailbox, Remainder, RequestDelivery as Delivery,
    Returned, add_commands, begin_sequence, lend_commands, submit_commands, take_returned, try_take_returned,
};
use slipring_service::keyspace::Reach;

use super::rules::KeyGroup;
use super::{SMALL_BYTES, Session};
use crate::executor::batch::{Batch, CallKind, OpenBatch};
use crate::executor::replies::{Replies, Response};
use crate::time_slice::TimeSlice;

/// The most commands of a batch in a quorum bucket.
const QUORUM_COMMANDS_MAX: usize = 64;
/// The size from which a batch takes no more commands.
const BYTES_MAX: usize = 256 * 1024;
/// An idle connection keeps the memory for this many batches.
const BATCHES_KEPT: usize = 16;

/// The index of a batch in its pipeline.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BatchId(u32);

/// The request that follows a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    WritingScript,
    Other,
}

/// The way on which a batch runs.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Route {
    #[default]
    Shard,
    Quorum,
    /// It is a step of the collected transaction.
    Step,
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
    /// The first `used` ones belong to the pipeline, and the others wait for later commands.
    all: Vec<PendingBatch>,
    used: usize,
    /// The batches that take more commands: one for each shard, or a single one in a quorum bucket.
    open: Vec<BatchId>,
    /// For the replies of quorum buckets, and of steps.
    mailbox: Mailbox<Replies>,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(super) struct PendingBatch {
    pub(super) id: BatchId,
    /// Whether it takes the string commands on a hot key, and stays open beside those on other keys.
    pub(super) is_hot: bool,
    route: Route,
    has_read: bool,
    /// The first key of its first command.
    key: Bytes,
    group: KeyGroup,
    /// Its commands until it is submitted, and afterwards.
    open: OpenBatch,
    closed: Option<Batch>,
    /// The number of commands that have a reply or an error.
    answered: usize,
    /// The number of commands in the last attempt, and of its replies.
    sent: usize,
    last_answered: usize,
    /// Whether a shard has the last attempt.
    is_lent: bool,
    /// The last attempt in a quorum bucket or a transaction, until it is answered.
    answer: Option<Delivery<Replies>>,
    /// The replies of the last attempt. The first ones, up to `written`, have left.
    replies: Replies,
    written: usize,
    /// The memory that these replies take in the pipeline.
    counted_bytes: usize,
    /// The failure of the last attempt.
    failure: Option<Error>,
    /// Whether the commands must run one by one.
    is_divided: bool,
    /// The pipeline of its shard, if that waits for the next attempt.
    pipeline: Option<Returned>,
}

impl PendingBatch {
    pub(super) fn has_room(&self) -> bool {
        let commands_max =
            if self.route == Route::Quorum { QUORUM_COMMANDS_MAX } else { limits::PIPELINE_IN_FLIGHT_MAX };
        self.open.len() < commands_max && self.open.bytes() < BYTES_MAX
    }

    fn commands(&self) -> &Batch {
        self.closed.as_ref().expect("a batch is submitted before its first reply")
    }

    /// The commands of the next attempt.
    fn next_attempt(&mut self) -> Batch {
        let rest = self.commands().len() - self.answered;
        self.sent = if self.is_divided {
            1
        } else if self.commands().reach() == Reach::SeveralShards {
            // A transaction across shards fetches the keys of all its commands, also of those that it then has no room for.
            rest.min(2 * self.last_answered.max(1))
        } else {
            rest
        };
        self.commands().part(self.answered..self.answered + self.sent)
    }

    fn is_finished(&self) -> bool {
        self.answered == self.commands().len()
    }

    /// Notes the outcome of the last attempt, whose replies are in `replies`. Returns the memory that they take.
    ///
    /// Without `may_go_on`, later requests for the shard may have run already.
    #[inline]
    fn receive(&mut self, CommandsOutcome { result, may_go_on }: CommandsOutcome) -> usize {
        self.written = 0;
        let count = self.replies.len();
        match result {
            Ok(()) if count == self.sent || may_go_on && (1..self.sent).contains(&count) => {
                self.answered += count;
                self.last_answered = count;
                self.counted_bytes = self.replies.bytes();
                return self.counted_bytes;
            }
            Err(error) if self.sent > 1 && may_go_on && !is_shared(&error) => self.is_divided = true,
            failed => {
                self.answered = if self.is_divided { self.answered + 1 } else { self.commands().len() };
                self.failure = Some(failed.err().unwrap_or_else(Response::missing));
            }
        }
        self.replies.clear();
        0
    }

    /// Moves past a reply. Returns the memory that is free now.
    #[inline]
    fn advance(&mut self) -> usize {
        self.written += 1;
        if self.written < self.replies.len() {
            return 0;
        }
        self.replies.clear();
        take(&mut self.counted_bytes)
    }

    /// Lets go of the input of its connection, once all its replies have left.
    #[inline]
    fn release(&mut self) {
        assert!(!self.is_lent && self.pipeline.is_none(), "a batch ends with its last reply");
        self.key = Bytes::new();
        self.failure = None;
        self.closed.take_if(|closed| !closed.release());
    }
}

impl Batches {
    #[inline]
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The number of batches with a command that only reads.
    pub(super) fn reading(&self) -> usize {
        self.all.iter().take(self.used).filter(|batch| batch.has_read).count()
    }

    #[inline]
    pub(super) fn open_for(&self, group: KeyGroup) -> Option<&PendingBatch> {
        self.open.iter().filter_map(|id| self.all.get(id.0 as usize)).find(|batch| batch.group == group)
    }

    #[inline]
    pub(super) fn is_lent(&mut self, id: BatchId) -> bool {
        self.get(id).is_lent
    }

    /// The commands of a batch that was submitted.
    pub(super) fn commands(&mut self, id: BatchId) -> Batch {
        self.get(id).commands().clone()
    }

    /// Marks the newest batch as that of a hot key.
    pub(super) fn mark_hot(&mut self) {
        if let Some(batch) = self.used.checked_sub(1).and_then(|last| self.all.get_mut(last)) {
            batch.is_hot = true;
        }
    }

    /// Forgets the batches, which must have given all their replies.
    #[inline]
    pub(super) fn clear(&mut self) {
        assert!(self.open.is_empty(), "an open batch has a pending reply");
        self.all.iter_mut().take(take(&mut self.used)).for_each(PendingBatch::release);
        if self.all.len() > BATCHES_KEPT {
            self.all.truncate(BATCHES_KEPT);
            self.all.shrink_to_fit();
        }
    }

    /// Moves a command into an open batch, and returns its index there.
    #[inline]
    pub(super) fn push(&mut self, id: BatchId, call: CallKind, words: &mut Command) -> usize {
        let batch = self.get(id);
        batch.has_read |= call.is_read;
        batch.open.append(call, words);
        batch.open.len() - 1
    }

    #[inline]
    fn begin(&mut self, route: Route, group: KeyGroup, key: Option<&Bytes>) -> BatchId {
        let id = BatchId(self.used as u32);
        if self.used == self.all.len() {
            // Most connections never have a second one.
            self.all.reserve_exact(usize::from(self.used == 0));
            self.all.push(PendingBatch { id, ..PendingBatch::default() });
        }
        self.used += 1;
        self.open.push(id);
        let batch = self.get(id);
        batch.is_hot = false;
        batch.route = route;
        batch.has_read = false;
        batch.key = key.cloned().unwrap_or_default();
        batch.group = group;
        batch.answered = 0;
        batch.is_divided = false;
        id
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
            batch.route == Route::Quorum
                || batch.open.is_read() == call.is_read
                || self.choices.options == CallOptions::default() && !reorders_requests()
        };
        if let Some(batch) =
            self.pipeline.batches.open_for(group).filter(|batch| batch.has_room() && may_mix(batch))
        {
            return self.join(batch, key, call);
        }
        let next = if call.is_script() && !call.is_read { Next::WritingScript } else { Next::Other };
        if self.pipeline.batches.has_open() {
            self.submit_open(next, |batch| batch.route == Route::Quorum || batch.group == group);
        }
        let route = if self.rules.grouping.keeps_order() { Route::Shard } else { Route::Quorum };
        self.pipeline.batches.begin(route, group, key)
    }

    /// The step that takes the next command of the collected transaction: the last one, or a new one.
    pub(super) fn step_for(&mut self, group: KeyGroup, key: Option<&Bytes>, call: &CallKind) -> BatchId {
        // A step is admitted by its first key, and only a script at its start can be killed between two runs across shards.
        let may_join = self.rules.joins_steps
            && self.choices.options == CallOptions::default()
            && key.is_none_or(|key| key.len() <= limits::KEY_BYTES_MAX)
            && !call.is_script();
        let is_open_step = |batch: &&PendingBatch| may_join && batch.route == Route::Step && batch.has_room();
        if let Some(batch) = self.pipeline.batches.open_for(group).filter(is_open_step) {
            return self.join(batch, key, call);
        }
        self.submit_batches();
        self.pipeline.batches.begin(Route::Step, group, key)
    }

    /// Counts the use of a further key of a batch.
    #[inline]
    fn join(&self, batch: &PendingBatch, key: Option<&Bytes>, call: &CallKind) -> BatchId {
        if let Some(key) = key {
            // The batch itself counts as its first write, or else as its first read.
            Internals::of(&self.node).note_shared_use(self.bucket, key, call.is_read || batch.open.is_read());
        }
        batch.id
    }

    /// Submits all open batches.
    pub(super) fn submit_batches(&mut self) {
        self.submit_open(Next::Other, |_| true);
    }

    /// Submits the batches that must precede a request to a service. The route has found the others to be independent of it.
    #[inline(always)]
    pub(super) fn submit_earlier_batches(&mut self) {
        if self.pipeline.batches.has_open() {
            self.submit_open(Next::Other, |batch| batch.route != Route::Quorum || !batch.is_hot);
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
        let commands = batch.open.close_into(&mut batch.closed);
        batch.sent = commands.len();
        if batch.route == Route::Step {
            let transaction =
                self.transaction.collected.as_mut().expect("a step ends before its transaction");
            batch.answer = Some(match self.staleness.check_batch(&self.node, &commands) {
                Ok(()) => add_commands(transaction, mailbox, batch.key.clone(), commands),
                Err(error) => {
                    transaction.refuse(error.clone());
                    Delivery::Ready(Err(error))
                }
            });
            return;
        }
        pipeline.in_flight.has_submitted = true;
        let arrival = &pipeline.requests.arrival();
        if let Err(error) = self.staleness.check_arrival(&self.node, &commands, arrival) {
            batch.receive(CommandsOutcome { result: Err(error), may_go_on: batch.route == Route::Quorum });
            return;
        }
        // The only copy runs its requests one after another, so its scripts would use up the timeouts of other requests.
        let delays_others = batch.route == Route::Quorum
            && commands.has_script()
            && !Internals::of(&self.node).gains_from_batch(self.bucket, &batch.key);
        if delays_others && next == Next::WritingScript {
            begin_sequence(&mut pipeline.requests);
        }
        let position = commands.first_position();
        let address = Address {
            arrival,
            bucket: self.bucket,
            key: &batch.key,
            position,
            options: &self.choices.options,
        };
        if batch.route == Route::Shard {
            match lend_commands(&mut pipeline.requests, address, id.0, commands) {
                Ok(()) => batch.is_lent = true,
                Err(error) => _ = batch.receive(CommandsOutcome { result: Err(error), may_go_on: false }),
            }
            return;
        }
        batch.answer = Some(submit_commands(&mut pipeline.requests, mailbox, address, commands));
        if delays_others && next == Next::Other {
            pipeline.requests.run();
        }
    }

    /// Writes the reply to the oldest command of a batch, if it has arrived and needs no more than a copy.
    #[inline]
    pub(super) fn write_plain_of_batch(&mut self, id: BatchId) -> bool {
        let Batches { all, mailbox, .. } = &mut self.pipeline.batches;
        match all.get_mut(id.0 as usize) {
            Some(PendingBatch { is_lent: true, .. }) => {
                let Some(returned) = try_take_returned(&self.pipeline.requests) else { return false };
                self.take_back_batches(returned);
            }
            Some(PendingBatch { answer: Some(Delivery::Posted(ticket)), .. }) => {
                let Some(answer) = mailbox.try_take(ticket) else { return false };
                self.receive(id, answer);
            }
            _ => {}
        }
        let batch = self.pipeline.batches.get(id);
        let reply = batch.replies.get(batch.written);
        let Some(reply) = reply.filter(|reply| reply.details.is_none() && reply.bytes.len() <= SMALL_BYTES)
        else {
            return false;
        };
        self.writer.counts.add_reply(reply.bytes, reply.lookups);
        self.writer.out.extend_from_slice(reply.bytes);
        let freed = batch.advance();
        self.pipeline.release(freed);
        true
    }

    /// Writes or takes the reply to the oldest command of a batch, if it has arrived.
    pub(super) fn try_next_of_batch(&mut self, id: BatchId) -> NextReply {
        if self.write_plain_of_batch(id) {
            return NextReply::Written;
        }
        let batch = self.pipeline.batches.get(id);
        if batch.written >= batch.replies.len() {
            let failure = if batch.is_divided { batch.failure.take() } else { batch.failure.clone() };
            return failure.map_or(NextReply::Missing, |error| NextReply::Taken(Box::new(Err(error))));
        }
        let taken = batch.replies.take(batch.written).ok_or_else(Response::missing);
        let freed = batch.advance();
        self.pipeline.release(freed);
        NextReply::Taken(Box::new(taken))
    }

    /// Waits for the answer to the last attempt of a batch, or makes another attempt.
    pub(super) async fn wait_for_batch(&mut self, id: BatchId) {
        if self.pipeline.batches.get(id).route != Route::Shard {
            let answer = match self.pipeline.batches.get(id).answer.take() {
                Some(answer) => answer.wait(&self.pipeline.batches.mailbox).await,
                None => Box::pin(self.attempt_again(id)).await,
            };
            return self.receive(id, answer);
        }
        if !self.pipeline.batches.get(id).is_lent {
            self.lend_again(id);
        }
        self.await_return(id).await;
    }

    /// Waits until a batch has returned from its shard.
    #[inline]
    pub(crate) async fn await_return(&mut self, id: BatchId) {
        while self.pipeline.batches.get(id).is_lent {
            if let Some(returned) = try_take_returned(&self.pipeline.requests) {
                self.take_back_batches(returned);
                continue;
            }
            let returned = take_returned(&self.pipeline.requests).await;
            // The other connections have had their turn.
            self.time_slice = TimeSlice::begin();
            match returned {
                Ok(returned) => self.take_back_batches(returned),
                Err(error) => {
                    let batch = self.pipeline.batches.get(id);
                    batch.is_lent = false;
                    batch.is_divided = false;
                    batch.receive(CommandsOutcome { result: Err(error), may_go_on: false });
                }
            }
        }
    }

    /// Takes the outcomes of the batches in a pipeline. That goes on at once, unless its last batch has commands left.
    fn take_back_batches(&mut self, mut returned: Returned) {
        let pipeline = &mut self.pipeline;
        while let Some(tag) = returned.next_tag() {
            let batch = pipeline.batches.get(BatchId(tag));
            let outcome = returned.take_outcome::<Batch, _>(&mut pipeline.requests, &mut batch.replies);
            batch.is_lent = false;
            pipeline.value_bytes += batch.receive(outcome);
            if !batch.is_finished() {
                assert!(returned.next_tag().is_none(), "nothing runs behind unanswered commands");
                batch.pipeline = Some(returned);
                return;
            }
        }
        let may_run = if returned.has_writes() { self.staleness.check_write(&self.node) } else { Ok(()) };
        returned.resume::<Batch, _>(&mut pipeline.requests, None, may_run);
    }

    /// Sends the unanswered commands of a batch to their shard, ahead of its later requests.
    #[cold]
    fn lend_again(&mut self, id: BatchId) {
        let batch = self.pipeline.batches.get(id);
        let returned = batch.pipeline.take().expect("an unfinished batch keeps the pipeline of its shard");
        let commands = batch.next_attempt();
        let has_more = batch.answered + batch.sent < batch.commands().len();
        let has_writes = returned.has_writes() || !commands.is_read();
        let may_run = if has_writes { self.staleness.check_write(&self.node) } else { Ok(()) };
        let remainder = Remainder {
            tag: id.0,
            key: batch.key.clone(),
            commands,
            options: self.choices.options,
            has_more,
        };
        batch.is_lent = true;
        returned.resume(&mut self.pipeline.requests, Some(remainder), may_run);
    }

    /// The request batch takes no request while it has unanswered ones, so a further attempt in a quorum bucket goes alone.
    async fn attempt_again(&mut self, id: BatchId) -> Result<Replies, Error> {
        let batch = self.pipeline.batches.get(id);
        let commands = batch.next_attempt();
        let key = batch.key.clone();
        self.staleness.check_batch(&self.node, &commands)?;
        self.send(key, commands).await
    }

    /// Takes an answer from the mailbox. The requests of a quorum bucket have no order, so the other commands can always follow.
    fn receive(&mut self, id: BatchId, answer: Result<Replies, Error>) {
        let batch = self.pipeline.batches.get(id);
        batch.answer = None;
        let result = answer.map(|replies| batch.replies = replies);
        let may_go_on = batch.route == Route::Quorum;
        self.pipeline.value_bytes += batch.receive(CommandsOutcome { result, may_go_on });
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
