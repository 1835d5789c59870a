//! The requests of one connection for one shard. They take effect in their order, and each has its own outcome.
//!
//! A pipeline travels as one job. The leader runs its first requests, as many as fit into one proposal. The client's node answers
//! them, and only then submits the rest as a new job. A pipeline with commands [returns to its connection](crate::turn::lending) in between.
//!
//! Invariant: a pipeline has one job at a time. So no queue, lost message or election can reorder its requests.

mod loan;

use std::collections::VecDeque;
use std::sync::Weak;
use std::time::Duration;

use bytes::{Buf, Bytes};
use slipring_model::{BucketId, Error, ErrorKind, Moment, Together, limits, planted};

use crate::requests::Requests;
use crate::requests::item::Item;
use crate::requests::item::batch::{BatchItem, JOB_BYTES, RECEIPT_BYTES};
use crate::requests::item::parts::{invalid_request, put_part, take_part};
use crate::requests::item::transaction::TransactionItem;
use loan::Loan;
pub(crate) use loan::{Lender, Lost};

/// The largest capacity, in requests, with which a pipeline is reused for later commands.
const REQUESTS_KEPT: usize = 4;
/// The first byte of an outcome in a list.
const SUCCEEDED: u8 = 0;
const FAILED: u8 = 1;

/// Brings pipelines to the leaders of shards.
pub trait ShardRouter: Send + Sync {
    /// Takes a pipeline, and answers it by its deadline. This node's own replica may answer its first reads at once.
    fn submit(&self, pipeline: Box<Pipeline>);

    /// Takes the rest of a pipeline. An implementation must not lock the replica, which may be the caller.
    fn resume(&self, pipeline: Box<Pipeline>);
}

/// Names a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardAddress {
    /// The bucket.
    pub bucket: BucketId,
    /// The number of the shard in its bucket.
    pub shard: u8,
    /// The number of shards that the bucket had when this address was computed.
    pub of: u8,
}

/// The format of a forwarded job, and of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// One request.
    Single,
    /// Several requests. The response contains the outcomes of the first ones.
    List,
}

/// Requests for one shard, in order.
pub struct Pipeline {
    requests: VecDeque<Item>,
    /// The shard of the pipeline's latest job, or of its first job if none has run yet.
    address: ShardAddress,
    /// The rules by which the bucket keeps keys in one shard. Only the client's node knows them.
    together: Together,
    /// Returns the pipeline to the connection whose commands it contains. Present while the pipeline is away from that connection.
    loan: Option<Loan<Box<Self>>>,
    /// The batches with an outcome, in order.
    answered: VecDeque<Box<BatchItem>>,
    /// Whether the caller has sent pipelines to other shards just before this one.
    is_last_of_several: bool,
    /// Whether the last job has made progress in time, so that the next job gets a whole timeout.
    renews_deadline: bool,
    /// The number of requests that the last attempt has sent or run. The job's outcome applies only to them.
    attempted: Option<usize>,
    /// The format of the forwarded job. The first message fixes it, because a later attempt may get the response from that message's
    /// receipt.
    encoding: Option<Encoding>,
    is_read: bool,
    /// Whether the shard has split, so that the requests may belong to several shards.
    is_divided: bool,
    deadline: Moment,
    timeout: Duration,
    epoch: u64,
}

/// The outcomes of a forwarded job, encoded while its requests run.
pub struct EncodedOutcomes {
    encoding: Encoding,
    bytes: Vec<u8>,
    /// The error of a single request, which travels in place of a response.
    failure: Option<Error>,
    /// The end of the outcome of the last request that has changed the shard.
    receipt_end: Option<usize>,
}

impl Requests {
    /// Sends the requests for strong buckets to this router from now on. The router depends on [`Requests`], so it is set after
    /// construction.
    pub fn route_with(&self, router: Weak<dyn ShardRouter>) {
        self.shards.get_or_init(|| router);
    }

    /// Whether this node runs a service.
    #[must_use]
    pub fn runs(&self, service: &str) -> bool {
        self.services.reader(service).is_ok()
    }
}

impl Pipeline {
    /// An empty pipeline that has not begun.
    pub(crate) fn with_capacity(capacity: usize) -> Box<Self> {
        Box::new(Self {
            requests: VecDeque::with_capacity(capacity),
            address: ShardAddress { bucket: BucketId(0), shard: 0, of: 1 },
            together: Together::default(),
            loan: None,
            answered: VecDeque::new(),
            is_last_of_several: false,
            renews_deadline: false,
            attempted: None,
            encoding: None,
            is_read: true,
            is_divided: false,
            deadline: Moment(u64::MAX),
            timeout: Duration::ZERO,
            epoch: 0,
        })
    }

    /// The rules by which the pipeline's bucket keeps keys in one shard.
    #[must_use]
    pub fn together(&self) -> &Together {
        &self.together
    }

    #[inline]
    pub(crate) fn follow_rules(&mut self, together: &Together) {
        self.together.clone_from(together);
    }

    /// Prepares an empty pipeline for requests that each may take `timeout`.
    #[inline]
    pub(crate) fn begin(&mut self, address: ShardAddress, timeout: Duration, epoch: u64) {
        assert!(self.is_empty() && self.answered.is_empty(), "a pipeline has one use at a time");
        self.address = address;
        self.attempted = None;
        self.encoding = None;
        self.is_read = true;
        self.is_divided = false;
        self.deadline = Moment(u64::MAX);
        self.timeout = timeout;
        self.epoch = epoch;
    }

    #[inline]
    pub(crate) fn address(&self) -> ShardAddress {
        self.address
    }

    /// The bucket of the pipeline's requests.
    #[must_use]
    #[inline]
    pub fn bucket(&self) -> BucketId {
        self.address.bucket
    }

    #[inline]
    pub(crate) fn is_small(&self) -> bool {
        self.requests.capacity().max(self.answered.capacity()) <= REQUESTS_KEPT
    }

    #[inline]
    pub(crate) fn has_writes(&self) -> bool {
        !self.requests.iter().all(Item::is_read)
    }

    /// Arranges for the pipeline to return to its connection, if it contains a batch of commands.
    #[inline]
    pub(crate) fn lend_from(&mut self, lender: &mut Option<Lender<Box<Self>>>) {
        if self.requests.iter().any(|item| matches!(item, Item::Batch(_))) {
            self.loan = Some(lender.get_or_insert_default().lend());
        }
    }

    /// Whether the caller has sent pipelines to other shards just before this one.
    #[must_use]
    pub fn is_last_of_several(&self) -> bool {
        self.is_last_of_several
    }

    #[inline]
    pub(crate) fn set_last_of_several(&mut self, is_last_of_several: bool) {
        self.is_last_of_several = is_last_of_several;
    }

    /// The tag of the next batch with an outcome.
    #[inline]
    pub(crate) fn next_answered(&self) -> Option<u32> {
        self.answered.front().map(|batch| batch.lent.tag)
    }

    #[inline]
    pub(crate) fn take_answered(&mut self) -> Option<Box<BatchItem>> {
        self.answered.pop_front()
    }

    /// Puts the remaining commands of a batch back at the front. They get a whole timeout, however long their client has waited.
    pub(crate) fn push_front(&mut self, mut request: Item) {
        if self.address.of > 1 {
            request.note_places(&self.together, self.address.shard, self.address.of);
        }
        self.requests.push_front(request);
        self.renews_deadline = true;
    }

    /// The epoch of the layout under which the pipeline's first request has entered this node.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    #[inline]
    pub(crate) fn push(&mut self, request: Item, deadline: Moment) {
        self.deadline = self.deadline.min(deadline);
        self.is_read = self.is_read && request.is_read();
        // Planted bug: a read of a shard does not wait for the earlier writes of its pipeline.
        // Planted bug: a write to a shard takes effect before an earlier read of its pipeline.
        if planted("ReadOvertakesWrite") && request.is_read()
            || planted("WriteOvertakesRead") && !request.is_read()
        {
            let alike = self.requests.iter().take_while(|other| other.is_read() == request.is_read());
            return self.requests.insert(alike.count(), request);
        }
        self.requests.push_back(request);
    }

    /// The number of requests.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether all requests are answered.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether no request changes anything.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.is_read
    }

    /// The earliest deadline of its requests.
    #[must_use]
    pub fn deadline(&self) -> Moment {
        self.deadline
    }

    /// The time that each of its requests may take. Zero if a peer has forwarded them.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Extends the deadline, because the shard's leader is working on the pipeline.
    pub fn postpone(&mut self, deadline: Moment) {
        self.deadline = self.deadline.max(deadline);
    }

    /// The number of requests to which the job's outcome applies.
    #[must_use]
    #[inline]
    pub fn attempted(&self) -> usize {
        let ends_at_first = || self.requests.front().is_some_and(Item::ends_job);
        self.attempted.unwrap_or_else(|| if ends_at_first() { 1 } else { self.len() })
    }

    /// The requests, for the leader to run. The leader must then call [`Pipeline::note_ran`].
    #[inline]
    pub fn requests_mut(&mut self) -> impl Iterator<Item = &mut Item> {
        self.requests.iter_mut()
    }

    /// The shard of the next job, given the bucket's current number of shards. That job ends before the first request for another shard.
    #[inline]
    pub fn place(&mut self, shards: u8) -> u8 {
        self.is_divided |= self.address.of != shards;
        if self.is_divided {
            self.address = self.divide(self.address.bucket, shards);
        }
        self.address.shard
    }

    #[cold]
    fn divide(&mut self, bucket: BucketId, shards: u8) -> ShardAddress {
        let shard = self.requests.front().map_or(0, |request| request.position().shard(shards));
        for request in &mut self.requests {
            if !request.place_again(&self.together, shard, shards) {
                break;
            }
        }
        ShardAddress { bucket, shard, of: shards }
    }

    /// Whether the requests that were answered since [`Pipeline::place`] were the last ones for that shard.
    #[must_use]
    #[inline]
    pub fn begins_elsewhere(&self) -> bool {
        self.is_divided && self.requests.front().is_some_and(|request| request.state().is_elsewhere)
    }

    /// Resubmits the pipeline after a job that had no effect because its shard had split.
    pub fn reroute(mut self: Box<Self>, requests: &Requests) {
        self.renews_deadline = false;
        self.resume(requests);
    }

    /// Whether the first request is a transaction across shards. The client's node runs that transaction, and then resumes the rest.
    #[must_use]
    #[inline]
    pub fn begins_across_shards(&self) -> bool {
        self.requests.front().is_some_and(Item::spans_shards)
    }

    /// Notes that the first `count` requests have their [outcomes](Item::set_outcome).
    ///
    /// # Panics
    /// If `count` is 0, or more than there are requests.
    #[inline]
    pub fn note_ran(&mut self, count: usize) {
        assert!((1..=self.len()).contains(&count), "each job makes progress");
        self.attempted = Some(count);
    }

    /// Discards the outcomes of the last run.
    pub fn forget_run(&mut self) {
        self.attempted = None;
        self.requests.iter_mut().for_each(|item| item.set_outcome(Ok(())));
    }

    /// Answers the first requests, until `run` returns no outcome. Returns the rest, if it may run now.
    #[inline]
    pub fn answer_first(
        mut self: Box<Self>,
        requests: &Requests,
        mut run: impl FnMut(&mut Item) -> Option<Result<(), Error>>,
    ) -> Option<Box<Self>> {
        while let Some(request) = self.requests.front_mut() {
            let Some(outcome) = run(request) else { return Some(self) };
            request.set_outcome(outcome);
            if self.answer_next(requests, true) {
                break;
            }
        }
        self.go_on(requests, true);
        None
    }

    /// Answers the requests of the last attempt, and goes on with the rest. An error of the job replaces their own outcomes.
    pub fn answer(mut self: Box<Self>, requests: &Requests, result: Result<(), Error>) {
        for left in (0..self.attempted()).rev() {
            let request = self.requests.front_mut().expect("an attempted request stays until its answer");
            match &result {
                Ok(()) => {}
                Err(error) if error.kind == ErrorKind::OutcomeUnknown && request.is_read() => {
                    request.set_outcome(Err(Error::unavailable(
                        "the shard did not confirm the read in time; try again",
                    )));
                }
                Err(error) => request.set_outcome(Err(error.clone())),
            }
            if left == 0 && request.has_met_other_shard() && request.widen() {
                return self.go_on(requests, false);
            }
            self.answer_next(requests, left == 0);
        }
        // A long pipeline must not time out while it makes progress. After a pause beyond the deadline, its client may have
        // written newer values elsewhere, so the rest stays late.
        let is_in_time = !self.is_empty() && result.is_ok() && requests.local.now() < self.deadline;
        self.go_on(requests, is_in_time);
    }

    /// Answers the first request. Returns whether its connection has commands that must run before the next one.
    #[inline]
    fn answer_next(&mut self, requests: &Requests, is_last: bool) -> bool {
        let mut item = self.requests.pop_front().expect("an item stays until its answer");
        match &item.state().failure {
            None => item.publish_events(requests),
            Some(error) => requests.metrics.count_error(error),
        }
        match item {
            Item::Transaction(mut transaction) => {
                transaction.answer(requests);
                false
            }
            Item::Batch(mut batch) => {
                let may_go_on = is_last && batch.leaves_commands();
                batch.lent.may_go_on = may_go_on;
                batch.settle(&requests.clients.memory);
                self.answered.push_back(batch);
                may_go_on
            }
        }
    }

    /// Returns the pipeline to its connection if there are replies to collect. Otherwise submits the rest.
    #[inline]
    fn go_on(mut self: Box<Self>, requests: &Requests, renews_deadline: bool) {
        self.renews_deadline = renews_deadline;
        self.attempted = None;
        if let Some(last) = self.answered.back() {
            let is_unfinished = last.lent.may_go_on || !self.is_empty();
            self.loan.take().expect("lent commands have a lender").repay(self, is_unfinished);
        } else if !self.is_empty() {
            self.resume(requests);
        }
    }

    /// Makes the unanswered requests a new job.
    pub(crate) fn begin_job(&mut self, requests: &Requests) {
        self.attempted = None;
        self.encoding = None;
        self.is_read = !self.has_writes();
        if self.renews_deadline {
            self.deadline = requests.local.now().after(self.timeout);
        }
    }

    /// Submits the unanswered requests from a task that may hold the lock of their replica.
    fn resume(mut self: Box<Self>, requests: &Requests) {
        self.begin_job(requests);
        match requests.shards.get().and_then(Weak::upgrade) {
            Some(router) => router.resume(self),
            None => self.answer(requests, Err(not_running())),
        }
    }

    /// Hands a job to its shard, from the task of its client.
    #[inline]
    pub(crate) fn submit(self: Box<Self>, requests: &Requests) {
        requests.local.stores.budget.serves();
        match requests.shards.get().and_then(Weak::upgrade) {
            Some(router) => router.submit(self),
            None => self.answer(requests, Err(not_running())),
        }
    }

    /// Publishes the events of a forwarded job that has succeeded.
    pub fn publish(&mut self, requests: &Requests) {
        let attempted = self.attempted();
        for request in self.requests.iter_mut().take(attempted).filter(|item| item.state().failure.is_none())
        {
            request.publish_events(requests);
        }
    }

    /// Encodes the first requests for their leader.
    ///
    /// # Errors
    /// `Invalid`: the first request has no binary form, or is too large.
    pub fn encode(&mut self) -> Result<(Encoding, Bytes), Error> {
        let best = if self.len() > 1 { Encoding::List } else { Encoding::Single };
        let encoding = *self.encoding.get_or_insert(best);
        let mut requests = self.requests.iter().take(limits::PIPELINE_IN_FLIGHT_MAX);
        let first = requests.next().expect("a job has a request");
        let attempted = self.attempted.insert(1);
        let mut bytes = Vec::with_capacity(256);
        if encoding == Encoding::Single {
            first.encode(&mut bytes)?;
            return Ok((encoding, bytes.into()));
        }
        put_part(&mut bytes, |bytes| first.encode(bytes))?;
        let mut has_ended = first.ends_job();
        for request in requests {
            let end = bytes.len();
            // A request that is left out here begins the next job, which also reports any error in encoding it.
            if std::mem::replace(&mut has_ended, request.ends_job())
                || request.leaves_shard()
                || end > JOB_BYTES
                || put_part(&mut bytes, |bytes| request.encode(bytes)).is_err()
                || bytes.len() > JOB_BYTES
            {
                bytes.truncate(end);
                break;
            }
            *attempted += 1;
        }
        Ok((encoding, bytes.into()))
    }

    /// Decodes a job that a peer has forwarded.
    ///
    /// # Errors
    /// The list is invalid, or the single request is rejected.
    pub fn decode(requests: &Requests, encoding: Encoding, mut bytes: Bytes) -> Result<Box<Self>, Error> {
        let mut pipeline = Self::with_capacity(1);
        let decoded = &mut pipeline.requests;
        match encoding {
            Encoding::Single => decoded.push_back(Item::decode(requests, bytes)?),
            Encoding::List => {
                while decoded.is_empty()
                    || !bytes.is_empty() && decoded.len() < limits::PIPELINE_IN_FLIGHT_MAX
                {
                    let request = take_part(&mut bytes).ok_or_else(invalid_request)?;
                    decoded.push_back(
                        Item::decode(requests, request)
                            .unwrap_or_else(|error| Item::Transaction(TransactionItem::rejected(error))),
                    );
                }
            }
        }
        pipeline.is_read = !pipeline.has_writes();
        pipeline.encoding = Some(encoding);
        Ok(pipeline)
    }

    /// An empty response to a forwarded job.
    #[must_use]
    pub fn begin_response(&self) -> EncodedOutcomes {
        EncodedOutcomes {
            encoding: self.encoding.unwrap_or(Encoding::Single),
            bytes: Vec::with_capacity(16 * self.len()),
            failure: None,
            receipt_end: None,
        }
    }

    /// Stores the outcomes that a leader has sent.
    ///
    /// # Errors
    /// `OutcomeUnknown`: the response is invalid.
    pub fn take_response(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let invalid = || Error::new(ErrorKind::OutcomeUnknown, "the leader sent an invalid response");
        for (index, request) in self.requests.iter_mut().enumerate() {
            let response = match self.encoding {
                Some(Encoding::List) => take_outcome(&mut bytes).ok_or_else(invalid)?,
                _ => Ok(std::mem::take(&mut bytes)),
            };
            let outcome = response.and_then(|response| request.take_response(response));
            request.set_outcome(outcome);
            if bytes.is_empty() {
                self.attempted = Some(index + 1);
                return Ok(());
            }
        }
        Err(invalid())
    }
}

impl EncodedOutcomes {
    /// Whether this request may still run in the same job.
    #[must_use]
    pub fn has_room_for(&self, request: &Item) -> bool {
        self.bytes.len() < RECEIPT_BYTES || self.bytes.len() < JOB_BYTES && request.is_read()
    }

    /// Adds the outcome of the next request.
    pub fn push(&mut self, request: &Item) {
        if self.encoding == Encoding::Single {
            self.failure = request.encode_response(&mut self.bytes).err();
            return;
        }
        let start = self.bytes.len();
        self.bytes.push(SUCCEEDED);
        if let Err(error) = put_part(&mut self.bytes, |bytes| request.encode_response(bytes)) {
            self.bytes.truncate(start);
            self.bytes.push(FAILED);
            postcard::to_extend(&error, &mut self.bytes).expect("an error is plain data");
        }
    }

    /// Notes that the last request has changed the shard.
    pub fn note_change(&mut self) {
        self.receipt_end = Some(self.bytes.len());
    }

    /// Whether a repeated job must not run again.
    #[must_use]
    pub fn needs_receipt(&self) -> bool {
        self.receipt_end.is_some()
    }

    /// The response for a repeated job. It contains the reads before the last change, which would see that change if they ran
    /// again. Later requests have had no effect, so the next job runs them.
    #[must_use]
    pub fn receipt(&self) -> Option<&[u8]> {
        self.bytes.get(..self.receipt_end?).filter(|_| self.failure.is_none())
    }

    /// The response.
    ///
    /// # Errors
    /// The error of a single request.
    pub fn finish(self) -> Result<Bytes, Error> {
        self.failure.map_or_else(|| Ok(self.bytes.into()), Err)
    }
}

fn take_outcome(bytes: &mut Bytes) -> Option<Result<Bytes, Error>> {
    match bytes.try_get_u8().ok()? {
        SUCCEEDED => take_part(bytes).map(Ok),
        FAILED => {
            let (error, rest) = postcard::take_from_bytes::<Error>(bytes).ok()?;
            let length = bytes.len() - rest.len();
            bytes.advance(length);
            Some(Err(error))
        }
        _ => None,
    }
}

fn not_running() -> Error {
    Error::unavailable("the node is starting or stopping; nothing was done")
}

#[cfg(test)]
mod tests;
