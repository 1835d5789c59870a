//! Batches: commands of a pipeline that go to the executor as one request. A single command is a batch of one.
//!
//! The commands of a batch have one shard or one hash tag, and run in order. So they share a round trip, and the pages that they change.
//!
//! The executor may answer only the first commands of a batch, and the rest then needs a second request. So if another request for
//! the shard must follow at once, the commands are submitted one by one. They still share its proposal.
//!
//! Invariant: each command runs at most once. If a batch has had no effect, its commands run again one by one, so that the error of one
//! is not that of the others.

use std::collections::VecDeque;
use std::mem::take;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, limits};
use slipring_node::{
    Address, Internals, Mailbox, RequestDelivery as Delivery, begin_sequence, submit_to_batch,
};

use super::Session;
use super::rules::KeyGroup;
use crate::executor::EXECUTOR;
use crate::executor::message::{Request, Response, Task};

/// The most commands of a batch in a quorum bucket.
const QUORUM_COMMANDS_MAX: usize = 64;
/// A batch takes no more commands once it has so many bytes.
const BYTES_MAX: usize = 256 * 1024;
/// A batch with a second command gets room for so many more.
const USUAL_COMMANDS: usize = 15;
/// An idle connection keeps the memory for so many batches.
const BATCHES_KEPT: usize = 32;

/// The index of a batch in its pipeline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchId(u32);

/// The request that follows a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    WritingScript,
    Other,
}

/// The batches of one pipeline.
#[derive(Default)]
pub(super) struct Batches {
    all: Vec<Batch>,
    /// The batches that take more commands: one for each shard, or a single one in a quorum bucket.
    open: Vec<BatchId>,
    mailbox: Mailbox<Vec<Response>>,
}

pub(super) struct Batch {
    pub(super) id: BatchId,
    /// Whether it takes the string commands on a hot key, and stays open beside those on other keys.
    pub(super) is_hot: bool,
    is_for_shard: bool,
    /// The first key of its first command.
    key: Bytes,
    group: KeyGroup,
    bytes: usize,
    /// The commands that may have to be sent, or sent again.
    requests: Vec<Request>,
    /// The number of commands in the last attempt.
    sent: usize,
    answer: Option<Delivery<Vec<Response>>>,
    /// The answers after that one, if the commands were submitted one by one.
    later_answers: VecDeque<Delivery<Vec<Response>>>,
    responses: std::vec::IntoIter<Response>,
    /// The failure of the last attempt.
    failure: Option<Error>,
    /// Whether the commands must run one by one.
    is_divided: bool,
}

impl Batch {
    pub(super) fn has_room(&self) -> bool {
        let commands_max =
            if self.is_for_shard { limits::PIPELINE_IN_FLIGHT_MAX } else { QUORUM_COMMANDS_MAX };
        self.requests.len() < commands_max && self.bytes < BYTES_MAX
    }

    /// Whether some commands may need a second request: the executor stops after a while, and a failed batch is divided.
    /// A later request for the same shard would overtake these commands.
    pub(super) fn may_run_in_parts(&self) -> bool {
        self.requests.len() > 1
    }

    /// The commands of the next attempt.
    fn next_attempt(&mut self) -> Vec<Request> {
        self.sent = if self.is_divided { 1 } else { self.requests.len() };
        if self.may_run_in_parts() {
            self.requests.split_at(self.sent).0.to_vec()
        } else {
            take(&mut self.requests)
        }
    }

    /// Takes the result of the last attempt. Returns the bytes of its responses.
    fn receive(&mut self, result: Result<Vec<Response>, Error>) -> usize {
        let answered = match result {
            Ok(responses) if (1..=self.sent).contains(&responses.len()) => {
                self.responses = responses.into_iter();
                self.responses.len()
            }
            Err(error) if self.sent > 1 && !is_shared(&error) => {
                self.is_divided = true;
                0
            }
            failed => {
                self.failure = Some(failed.err().unwrap_or_else(Response::missing));
                self.sent
            }
        };
        if !self.requests.is_empty() {
            self.requests.drain(..answered);
        }
        self.responses.as_slice().iter().map(Response::bytes).sum()
    }
}

impl Batches {
    #[inline]
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    pub(super) fn open_for(&self, group: KeyGroup) -> Option<&Batch> {
        self.open.iter().filter_map(|id| self.all.get(id.0 as usize)).find(|batch| batch.group == group)
    }

    /// Marks the newest batch as that of a hot key.
    pub(super) fn mark_hot(&mut self) {
        if let Some(batch) = self.all.last_mut() {
            batch.is_hot = true;
        }
    }

    /// Forgets the batches, which must have given all their responses.
    #[inline]
    pub(super) fn clear(&mut self) {
        assert!(self.open.is_empty(), "an open batch has a pending reply");
        if !self.all.is_empty() {
            self.all.clear();
            self.all.shrink_to(BATCHES_KEPT);
        }
    }

    fn get(&mut self, id: BatchId) -> &mut Batch {
        self.all.get_mut(id.0 as usize).expect("a batch stays until its pipeline is empty")
    }
}

impl Session {
    /// Adds a command to the open batch of its keys, or to a new one.
    pub(super) fn add_to_batch(&mut self, group: KeyGroup, key: Option<&Bytes>, request: Request) -> BatchId {
        let open = self.pipeline.batches.open_for(group).filter(|batch| batch.has_room());
        if let Some(id) = open.map(|batch| batch.id) {
            let batch = self.pipeline.batches.get(id);
            if let Some(key) = key {
                // The batch itself counts as its first write, or else as its first read.
                let is_read = request.is_read || batch.requests.iter().all(|earlier| earlier.is_read);
                Internals::of(&self.node).note_shared_use(self.bucket, key, is_read);
            }
            batch.bytes += request.bytes();
            if batch.requests.len() == 1 {
                batch.requests.reserve(USUAL_COMMANDS);
            }
            batch.requests.push(request);
            return id;
        }
        let next = if is_script(&request) && !request.is_read { Next::WritingScript } else { Next::Other };
        self.submit_open(next, |batch| !batch.is_for_shard || batch.group == group);
        let id = BatchId(self.pipeline.batches.all.len() as u32);
        let is_for_shard = self.rules.grouping.keeps_order();
        self.pipeline.batches.open.push(id);
        self.pipeline.batches.all.push(Batch {
            id,
            is_hot: false,
            is_for_shard,
            key: key.cloned().unwrap_or_default(),
            group,
            bytes: request.bytes(),
            requests: vec![request],
            sent: 0,
            answer: None,
            later_answers: VecDeque::new(),
            responses: Vec::new().into_iter(),
            failure: None,
            is_divided: false,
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
            self.submit_open(Next::Other, |batch| {
                if batch.is_for_shard { !batch.may_run_in_parts() } else { !batch.is_hot }
            });
        }
    }

    /// Submits the open batches for one shard, or else for all, so that a further request can follow them in the same proposal.
    pub(super) fn submit_one_by_one(&mut self, shard: Option<KeyGroup>) {
        let Batches { all, open, .. } = &mut self.pipeline.batches;
        let is_due = |batch: &Batch| shard.is_none_or(|shard| batch.group == shard);
        let due: Vec<_> = open.extract_if(.., |id| all.get(id.0 as usize).is_some_and(is_due)).collect();
        for id in due {
            self.pipeline.in_flight.has_submitted = true;
            let requests = take(&mut self.pipeline.batches.get(id).requests);
            let answers =
                requests.into_iter().map(|request| self.submit_requests(id, vec![request])).collect();
            let batch = self.pipeline.batches.get(id);
            batch.later_answers = answers;
            batch.sent = 1;
            batch.is_divided = true;
        }
    }

    fn submit_open(&mut self, next: Next, is_due: impl Fn(&Batch) -> bool) {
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
        let batch = pipeline.batches.all.get_mut(id.0 as usize).expect("the batch was open");
        pipeline.in_flight.has_submitted = true;
        pipeline.in_flight.is_sealed |= batch.is_for_shard && batch.may_run_in_parts();
        let requests = batch.next_attempt();
        // The only copy runs its requests one after another, so its scripts would use up the timeouts of other requests.
        let delays_others = !batch.is_for_shard
            && requests.iter().any(is_script)
            && !Internals::of(&self.node).gains_from_batch(self.bucket, &batch.key);
        if delays_others && next == Next::WritingScript {
            begin_sequence(&mut pipeline.requests);
        }
        let answer = self.submit_requests(id, requests);
        self.pipeline.batches.get(id).answer = Some(answer);
        if delays_others && next == Next::Other {
            self.pipeline.requests.run();
        }
    }

    fn submit_requests(&mut self, id: BatchId, requests: Vec<Request>) -> Delivery<Vec<Response>> {
        if let Err(error) = self.staleness.check_requests(&self.node, &requests) {
            return Delivery::Ready(Err(error));
        }
        let pipeline = &mut self.pipeline;
        let key = &pipeline.batches.all.get(id.0 as usize).expect("the batch was open").key;
        let arrival = &pipeline.requests.arrival();
        let address =
            Address { arrival, bucket: self.bucket, key, position: None, options: &self.choices.options };
        submit_to_batch(&mut pipeline.requests, &pipeline.batches.mailbox, &EXECUTOR, address, requests, Ok)
    }

    /// The response to the oldest command of a batch, if it has arrived.
    pub(super) fn try_next_of_batch(&mut self, id: BatchId) -> Option<Result<Response, Error>> {
        let Batches { all, mailbox, .. } = &mut self.pipeline.batches;
        let batch = all.get_mut(id.0 as usize)?;
        if batch.answer.is_none() && batch.responses.len() == 0 && batch.failure.is_none() {
            batch.answer = batch.later_answers.pop_front();
        }
        if let Some(Delivery::Posted(ticket)) = &mut batch.answer {
            let result = mailbox.try_take(ticket)?;
            batch.answer = None;
            self.pipeline.value_bytes += batch.receive(result);
        }
        if let Some(response) = batch.responses.next() {
            self.pipeline.release(response.bytes());
            return Some(Ok(response));
        }
        if batch.is_divided { batch.failure.take() } else { batch.failure.clone() }.map(Err)
    }

    /// Waits for the response to the oldest command of a batch.
    pub(super) async fn next_of_batch(&mut self, id: BatchId) -> Result<Response, Error> {
        loop {
            let batch = self.pipeline.batches.get(id);
            let result = match batch.answer.take() {
                Some(answer) => answer.wait(&self.pipeline.batches.mailbox).await,
                // The request batch takes no request while it has unanswered ones, so a further attempt goes alone.
                None => {
                    let requests = batch.next_attempt();
                    let key = batch.key.clone();
                    match self.staleness.check_requests(&self.node, &requests) {
                        Ok(()) => self.send(key, requests).await,
                        Err(error) => Err(error),
                    }
                }
            };
            self.pipeline.value_bytes += self.pipeline.batches.get(id).receive(result);
            if let Some(result) = self.try_next_of_batch(id) {
                return result;
            }
        }
    }
}

fn is_script(request: &Request) -> bool {
    matches!(request.task, Task::Script(_))
}

/// Whether the failure of a batch holds for each of its commands: they may have run, or the bucket does not answer.
fn is_shared(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::OutcomeUnknown | ErrorKind::Unavailable)
}
