//! One request or transaction for a shard: its encoding, and its run on the leader.
//!
//! This crate checks a request and knows its service. The shards bring it to its leader, and decide when it runs and when its
//! client may hear of it.

mod across_shards;

use std::ops::Range;
use std::sync::Weak;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use slipring_clients::{Held, REQUEST_BYTES, Waiting};
use slipring_model::{Error, ErrorKind, Position, check_message_size, limits};
use slipring_peering::traces::Trace;
use slipring_replica::{Proposal, Purpose, ShardState, View};
use slipring_service::keyspace::BatchLimits;
use slipring_service::{Cells, Context};

use crate::call::CallOptions;
use crate::execution::step_of;
use crate::failure::with_service;
use crate::on_demand::{MOMENT, run_steps};
use crate::operation::events::Events;
use crate::operation::run::{ChangeMemory, contain};
use crate::operation::{Channel, Operation, Recipient, Steps, after_run};
use crate::requests::Requests;
use crate::requests::pipeline::{JOB_BYTES, RECEIPT_BYTES, ShardRouter};
use crate::requests::transactor::{Progress, ShardTransactor};

/// So many steps take some milliseconds.
const MANY_STEPS: usize = 1000;

/// One request or transaction for a shard.
#[derive(Default)]
pub struct ShardRequest {
    steps: Steps,
    /// See [`Self::position`].
    position: Option<Position>,
    /// Absent for a single request on the header of a key.
    transaction: Option<Box<TransactionState>>,
    /// The events of requests that find their own keys.
    events: Events,
    /// The error of its last run.
    pub(crate) failure: Option<Error>,
    /// Present for commands that return to their connection.
    pub(crate) lent: Option<Lent>,
    /// Whether its client accepts a read of any replica.
    accepts_stale: bool,
    is_forwarded: bool,
    /// Whether its node must run it as a transaction across shards.
    spans_shards: bool,
    /// Whether a split has put it into another shard than the first request of its pipeline.
    pub(super) is_elsewhere: bool,
    _trace: Option<Box<Trace>>,
    /// The memory of a large request of a peer. The ports count the requests of this node.
    _held: Option<Held>,
}

/// What a connection knows of its lent commands.
#[derive(Clone, Copy)]
pub(crate) struct Lent {
    pub(crate) tag: u32,
    /// Whether it has further commands that must run before the next request.
    pub(crate) has_more: bool,
}

#[derive(Default)]
struct TransactionState {
    conditions: Conditions,
    /// Gets the outcome of the whole.
    client: Option<Channel<()>>,
    /// Why the leader could not decode it.
    rejection: Option<Error>,
    _waiting: Option<Waiting>,
}

/// The conditions of a transaction.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Conditions {
    /// Names of headers, each with the revision after which it must not have changed.
    pub(crate) unchanged: Vec<(Bytes, u64)>,
    /// Steps that change all their keys or none, in order.
    pub(crate) groups: Vec<Range<usize>>,
    /// They travel after the other fields.
    #[serde(skip)]
    pub(crate) ttl_starts: Vec<TtlStart>,
}

/// The time to which a TTL was added for the deadline in a step.
#[derive(Serialize, Deserialize)]
pub(crate) struct TtlStart {
    pub(crate) step: usize,
    pub(crate) time_ms: u64,
}

impl Conditions {
    pub(crate) fn is_empty(&self) -> bool {
        self.unchanged.is_empty() && self.groups.is_empty()
    }
}

impl Requests {
    /// Sends the requests for strong buckets to this router from now on. The router uses the requests itself, so it comes later.
    pub fn route_with(&self, router: Weak<dyn ShardRouter>) {
        self.shards.get_or_init(|| router);
    }

    /// Whether this node runs a service.
    #[must_use]
    pub fn runs(&self, service: &str) -> bool {
        self.services.reader(service).is_ok()
    }
}

impl ShardRequest {
    #[inline]
    pub(crate) fn of(operation: Box<dyn Operation>) -> Self {
        Self { steps: Steps::from_buf([operation]), ..Self::default() }
    }

    #[inline]
    pub(crate) fn lent(commands: Box<dyn Operation>, position: Position, lent: Lent) -> Self {
        Self {
            steps: Steps::from_buf([commands]),
            position: Some(position),
            lent: Some(lent),
            ..Self::default()
        }
    }

    /// The only step of an answered request.
    #[inline]
    pub(crate) fn take_step(&mut self) -> Box<dyn Operation> {
        self.steps.pop().expect("commands are a step")
    }

    /// Whether it must be the last request of its job, whatever its outcome is.
    #[inline]
    pub(crate) fn ends_job(&self) -> bool {
        self.lent.is_some_and(|lent| lent.has_more)
    }

    pub(crate) fn of_transaction(
        mut steps: Steps,
        conditions: Conditions,
        client: Option<Channel<()>>,
        waiting: Waiting,
    ) -> Self {
        // The port has reserved memory for the small responses of the first steps.
        for step in steps.iter_mut().skip(limits::TRANSACTION_REQUESTS_MAX) {
            step.count_small_response();
        }
        let state = TransactionState { conditions, client, rejection: None, _waiting: Some(waiting) };
        Self { steps, transaction: Some(Box::new(state)), ..Self::default() }
    }

    /// Keeps the place of a request in its pipeline, and fails when it runs.
    pub(crate) fn rejected(error: Error) -> Self {
        let state = TransactionState { rejection: Some(error), ..TransactionState::default() };
        Self { transaction: Some(Box::new(state)), ..Self::default() }
    }

    /// Notes the options and the trace of its client.
    #[inline]
    pub(crate) fn set_options(&mut self, options: &CallOptions) {
        self._trace = Trace::new(slipring_peering::traces::current());
        self.accepts_stale = options.read_acks == Some(1) && self.is_read();
    }

    /// Whether any replica may answer it from its own records.
    #[must_use]
    pub fn accepts_stale(&self) -> bool {
        self.accepts_stale
    }

    /// Stores the outcome of its last run.
    pub fn set_outcome(&mut self, outcome: Result<(), Error>) {
        self.failure = outcome.err();
    }

    /// The number of its commands. A transaction is one.
    #[must_use]
    #[inline]
    pub fn commands(&self) -> usize {
        if let [step] = self.steps.as_slice() { step.batch_length() } else { 1 }
    }

    /// Whether it is a batch with commands that its client may send again. No later request may run before them.
    #[must_use]
    pub fn leaves_commands(&self) -> bool {
        let ([step], None) = (self.steps.as_slice(), &self.transaction) else { return false };
        match &self.failure {
            _ if self.ends_job() => true,
            None => step.is_unfinished(),
            Some(error) => {
                !matches!(error.kind, ErrorKind::OutcomeUnknown | ErrorKind::Unavailable)
                    && step.batch_length() > 1
            }
        }
    }

    /// Decodes a request that a peer has forwarded.
    ///
    /// # Errors
    /// The bytes are invalid, this node does not run the service, or it has no memory for the request.
    pub(crate) fn decode(requests: &Requests, mut bytes: Bytes) -> Result<Self, Error> {
        let length = bytes.len();
        let mut transaction = None;
        if let conditions @ [_, ..] = &take_part(&mut bytes).ok_or_else(invalid_request)?[..] {
            let (mut conditions, rest) =
                postcard::take_from_bytes::<Conditions>(conditions).map_err(|_| invalid_request())?;
            if !rest.is_empty() {
                conditions.ttl_starts = postcard::from_bytes(rest).map_err(|_| invalid_request())?;
            }
            transaction = Some(Box::new(TransactionState { conditions, ..TransactionState::default() }));
        }
        let mut steps = Steps::new();
        while !bytes.is_empty() {
            let [service, key, request] = [(); 3].map(|()| take_part(&mut bytes).ok_or_else(invalid_request));
            let service = service?;
            let reader =
                requests.services.reader(str::from_utf8(&service).map_err(|_| invalid_request())?)?;
            steps.push(reader.read_step(key?, request?)?);
        }
        if transaction.is_none() && steps.len() != 1 {
            return Err(invalid_request());
        }
        for step in steps.iter_mut().skip(limits::BATCH_REQUESTS_MAX) {
            step.count_small_response();
        }
        let size = length + steps.len() * REQUEST_BYTES;
        let is_large = size > limits::BATCH_ITEM_BYTES_MAX;
        let _held = is_large.then(|| requests.clients.budget.execution().hold(size)).transpose()?;
        Ok(Self { steps, transaction, is_forwarded: true, _held, ..Self::default() })
    }

    /// Encodes the request for its leader.
    ///
    /// # Errors
    /// `Invalid`: it has no binary form, or is too large.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let start = bytes.len();
        put_part(bytes, |bytes| {
            if let Some(transaction) = &self.transaction {
                postcard::to_io(&(&transaction.conditions, &transaction.conditions.ttl_starts), bytes)
                    .expect("conditions are plain data");
            }
            Ok(())
        })?;
        for step in &self.steps {
            for part in [step.service().as_bytes(), step.key()] {
                bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
                bytes.extend_from_slice(part);
            }
            put_part(bytes, |bytes| step.encode(bytes))?;
            check_message_size(bytes.len() - start, "the request has")?;
        }
        Ok(())
    }

    /// Encodes the responses of a request that has run.
    ///
    /// # Errors
    /// The request has failed, or its responses have no binary form or are too large.
    pub(crate) fn encode_response(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        let start = bytes.len();
        for step in &self.steps {
            let encoded = put_part(bytes, |bytes| step.encode_response(bytes));
            encoded.map_err(|error| after_run(error, self.is_read()))?;
            if bytes.len() - start > limits::TRANSACTION_BYTES_MAX {
                let message = "its responses have more than 80 MiB: read less in one request";
                return Err(after_run(Error::new(ErrorKind::Invalid, message), self.is_read()));
            }
        }
        Ok(())
    }

    /// Stores the responses that a leader has sent.
    ///
    /// # Errors
    /// They are invalid.
    pub(crate) fn take_response(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        let is_read = self.is_read();
        // The leader has published the events.
        self.events.clear();
        let invalid = || Error::new(ErrorKind::Invalid, "its leader sent an invalid response");
        let take =
            |step: &mut Box<dyn Operation>| step.take_response(take_part(&mut bytes).ok_or_else(invalid)?);
        self.steps.iter_mut().try_for_each(take).map_err(|error| after_run(error, is_read))
    }

    /// The position of its first key. It is computed once.
    #[inline]
    pub fn position(&mut self) -> Position {
        let of_first = || self.steps.first().map_or(Position(0), |step| Position::of(step.key()));
        *self.position.get_or_insert_with(of_first)
    }

    /// Whether it changes nothing.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.steps.iter().all(|step| step.is_read())
    }

    /// Whether it searches the cells of a key.
    #[must_use]
    pub fn is_search(&self) -> bool {
        self.transaction.is_some()
            && self.steps.iter().any(|step| step.search().is_some() || step.query().is_some())
    }

    /// Whether it finds its keys while it runs. Then its time is not known before.
    #[must_use]
    pub fn is_on_demand(&self) -> bool {
        self.steps.iter().any(|step| step.is_on_demand())
    }

    /// Whether it names so many keys that it runs for long.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.steps.len() >= MANY_STEPS
    }

    /// The names of its watched keys, each with the revision after which the key must not have changed.
    #[must_use]
    pub fn watched(&self) -> &[(Bytes, u64)] {
        self.transaction.as_ref().map_or(&[], |transaction| &transaction.conditions.unchanged)
    }

    /// Lets its TTLs count from this time.
    fn start_ttls(&mut self, now_ms: u64) -> Result<(), Error> {
        let Some(transaction) = &mut self.transaction else { return Ok(()) };
        for start in &mut transaction.conditions.ttl_starts {
            let Some(step) = self.steps.get_mut(start.step) else { continue };
            let by_ms = now_ms.wrapping_sub(start.time_ms).cast_signed();
            contain(step.service(), || step.shift_deadline(by_ms))?;
            start.time_ms = now_ms;
        }
        Ok(())
    }

    /// Runs the request on a proposal. It may run again, and then the last run counts.
    ///
    /// The caller must have checked the [watched keys](Self::watched). A request that runs for long calls
    /// `check_time` often, and ends with its error.
    ///
    /// # Errors
    /// The request has had no effect.
    pub fn run(
        &mut self,
        on: (&Requests, &View, &ShardState),
        proposal: &mut Proposal<'_>,
        check_time: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Progress, Error> {
        if let Some(error) = self.transaction.as_ref().and_then(|state| state.rejection.clone()) {
            return Err(error);
        }
        self.start_ttls(proposal.now_ms())?;
        let first_write = self.steps.iter().find(|step| !step.is_read());
        proposal.set_purpose(Purpose::consume_if(first_write.is_some_and(|step| step.consumes())));
        let revision = proposal.revision();
        let progress = if self.is_on_demand() {
            self.run_on_demand(on, proposal, check_time)
        } else {
            self.run_on_cells(on, proposal)
        };
        if proposal.revision() > revision {
            let lease_ms = self.steps.iter().filter_map(|step| step.lease_ms()).max();
            proposal.note_deadline(lease_ms.map(|lease_ms| proposal.now_ms().saturating_add(lease_ms)));
        }
        progress
    }

    fn run_on_demand(
        &mut self,
        (requests, view, bucket): (&Requests, &View, &ShardState),
        proposal: &mut Proposal<'_>,
        check_time: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Progress, Error> {
        let may_span = (proposal.has_neighbours() || proposal.is_across_shards()) && self.may_span_shards();
        proposal.set_reaches_all_shards(may_span);
        let mut transactor = ShardTransactor {
            may_span,
            requests,
            shard: proposal.shard(),
            proposal,
            bucket: bucket.id,
            service: self.steps.first().map_or("", |step| step.service()),
            wants_events: view.layout.key_events().are_on(),
            check_time,
            events: Events::new(),
            held: None,
            deferral: None,
        };
        let progress = match self.steps.as_mut_slice() {
            [batch] if self.transaction.is_none() && batch.batch_length() > 1 => {
                let began = requests.local.now();
                let needs_receipt = self.is_forwarded && !batch.is_read();
                let limits = BatchLimits {
                    reply_bytes: if needs_receipt { RECEIPT_BYTES } else { JOB_BYTES },
                    is_time_over: &|| requests.local.now().since(began) >= MOMENT,
                };
                if batch.run_batch(limits, &mut transactor) {
                    batch.keep_held(transactor.held.take());
                    Ok(Progress::Done)
                } else {
                    transactor.deferral.take().map_or(Ok(Progress::Later), Err)
                }
            }
            steps => transactor.run(|keys| run_steps(steps, keys, &requests.clients.memory)),
        };
        self.events = transactor.events;
        progress
    }

    fn run_on_cells(
        &mut self,
        (requests, view, bucket): (&Requests, &View, &ShardState),
        proposal: &mut Proposal<'_>,
    ) -> Result<Progress, Error> {
        let position = self.position();
        proposal.set_blind(self.steps.iter().all(|step| step.ignores_value()));
        let changes = ChangeMemory::new(&requests.clients);
        let runner = requests.runner(view, bucket.id, Some(&changes));
        let run = |step: &mut dyn Operation, context: &Context, cells: &mut Cells<'_>| {
            if !step.knows_kinds() && cells.has_collection() {
                let message =
                    "the key is a hash, list, set, sorted set or stream; nothing was done: use another key";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            step.run(&runner, context, cells)
        };
        let (conditions, steps) = match (&self.transaction, self.steps.as_mut_slice()) {
            (Some(transaction), steps) => (&transaction.conditions, steps),
            (None, steps) => {
                let step = steps.first_mut().expect("a single request has a step");
                let (name, service) = (step.key().clone(), step.service());
                proposal.run_one((position, &name), |context, cells| {
                    run(step.as_mut(), context, cells)?;
                    // A service that changes a subkey outside of its footprint must fail here, and not stop the shard.
                    contain(service, || _ = cells.header_change())
                })?;
                return Ok(Progress::Done);
            }
        };
        // Among several steps, a search or a query runs on all cells instead, so that it sees the changes of the earlier steps.
        if let [step] = steps
            && !proposal.is_across_shards()
        {
            if let Some((search, rules)) = step.search() {
                let Some(found) = proposal.search(step.key(), &search, rules)? else {
                    return Ok(Progress::Later);
                };
                step.set_found(found);
            }
            if let Some((query, rules)) = step.query() {
                let Some(queried) = proposal.query(step.key(), &query, rules)? else {
                    return Ok(Progress::Later);
                };
                step.set_queried(queried);
            }
        }
        let (revision, service) = (proposal.revision(), steps.first().map_or("", |step| step.service()));
        let is_named = std::cell::Cell::new(false);
        let run = |step: &mut dyn Operation, context: &Context, cells: &mut Cells<'_>| {
            run(step, context, cells).inspect_err(|_| is_named.set(true))
        };
        let all = steps.iter_mut().map(|step| step_of(step.as_mut(), &run));
        let dropped = proposal.run_all(all.collect(), &conditions.groups);
        for group in
            dropped.map_err(|error| if is_named.get() { error } else { with_service(error, service) })?
        {
            steps.get_mut(group).into_iter().flatten().for_each(|step| drop(step.take_events()));
        }
        // A search that is the only step of its request finds too few cells if some have just expired.
        match steps.iter().any(|step| step.is_too_short()) {
            false => Ok(Progress::Done),
            true if proposal.revision() > revision || proposal.take_met_expired() => Ok(Progress::Later),
            true => Err(Error::new(
                ErrorKind::Invalid,
                "the first cells of the key are too large; search for fewer",
            )),
        }
    }

    /// Publishes the events of a request that has succeeded, and answers its clients on this node.
    pub(crate) fn answer(&mut self, requests: &Requests) {
        let result = self.failure.take().map_or(Ok(()), Err);
        match &result {
            Ok(()) => self.publish_events(requests),
            Err(error) => requests.metrics.count_error(error),
        }
        for step in &mut self.steps {
            step.answer(result.clone(), &requests.local.peering, &requests.clients.memory);
        }
        if let Some(client) = self.transaction.take().and_then(|transaction| transaction.client) {
            client.receive((result, None));
        }
    }

    #[inline]
    pub(crate) fn publish_events(&mut self, requests: &Requests) {
        requests.publish(Some(&self.events).filter(|events| !events.is_empty()));
        for step in &mut self.steps {
            requests.publish(step.take_events().as_ref());
        }
    }
}

/// Appends the bytes of `encode` after their length.
pub(super) fn put_part(
    bytes: &mut Vec<u8>,
    encode: impl FnOnce(&mut Vec<u8>) -> Result<(), Error>,
) -> Result<(), Error> {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; 4]);
    encode(bytes)?;
    let length = (bytes.len() - start - 4) as u32;
    bytes.iter_mut().skip(start).zip(length.to_le_bytes()).for_each(|(place, byte)| *place = byte);
    Ok(())
}

pub(super) fn take_part(bytes: &mut Bytes) -> Option<Bytes> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

pub(super) fn invalid_request() -> Error {
    Error::new(ErrorKind::Invalid, "a peer sent an invalid request; nothing was done")
}
