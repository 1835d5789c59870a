//! Requests that a shard runs together or not at all: their encoding, and their run on the leader.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_clients::Waiting;
use slipring_model::{Error, ErrorKind, Position, check_message_size, limits};
use slipring_replica::{Proposal, Purpose};
use slipring_service::{Cells, Context};

use super::parts::{
    check_response_size, invalid_request, invalid_response, put_address, put_part, take_part,
};
use super::state::ItemState;
use crate::execution::step_of;
use crate::failure::with_service;
use crate::on_demand::run_steps;
use crate::operation::run::{ChangeMemory, contain};
use crate::operation::{Channel, Operation, Recipient, Steps, after_run};
use crate::requests::Requests;
use crate::requests::transactor::{Progress, ShardTransactor, Site};

/// The number of steps from which a transaction counts as large. They take some milliseconds.
const MANY_STEPS: usize = 1000;

/// A transaction in a pipeline.
pub struct TransactionItem {
    pub(crate) state: ItemState,
    steps: Steps,
    /// Absent for a single request on the header of a key.
    transaction: Option<Box<TransactionState>>,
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

impl TransactionItem {
    #[inline]
    fn new(position: Position, steps: Steps, transaction: Option<TransactionState>) -> Box<Self> {
        let is_read = steps.iter().all(|step| step.is_read());
        let state = ItemState { position, is_read, ..ItemState::default() };
        Box::new(Self { state, steps, transaction: transaction.map(Box::new) })
    }

    /// A single request on the header of the key at this position.
    #[inline]
    pub(crate) fn single(position: Position, operation: Box<dyn Operation>) -> Box<Self> {
        Self::new(position, Steps::inline([operation]), None)
    }

    pub(crate) fn of_steps(
        position: Position,
        mut steps: Steps,
        conditions: Conditions,
        client: Option<Channel<()>>,
        waiting: Waiting,
    ) -> Box<Self> {
        // The port has reserved memory for the small responses of the first steps.
        for step in steps.iter_mut().skip(limits::TRANSACTION_REQUESTS_MAX) {
            step.count_small_response();
        }
        let state = TransactionState { conditions, client, rejection: None, _waiting: Some(waiting) };
        Self::new(position, steps, Some(state))
    }

    /// Keeps the place of a request in its pipeline, and fails when it runs.
    pub(crate) fn rejected(error: Error) -> Box<Self> {
        let state = TransactionState { rejection: Some(error), ..TransactionState::default() };
        Self::new(Position(0), Steps::new(), Some(state))
    }

    /// Builds the transaction that a peer has forwarded, from its encoded conditions and its steps.
    pub(super) fn decode(conditions: &[u8], mut steps: Steps) -> Result<Box<Self>, Error> {
        let mut transaction = None;
        if !conditions.is_empty() {
            let (mut conditions, rest) =
                postcard::take_from_bytes::<Conditions>(conditions).map_err(|_| invalid_request())?;
            if !rest.is_empty() {
                conditions.ttl_starts = postcard::from_bytes(rest).map_err(|_| invalid_request())?;
            }
            transaction = Some(TransactionState { conditions, ..TransactionState::default() });
        } else if steps.len() != 1 {
            return Err(invalid_request());
        }
        for step in steps.iter_mut().skip(limits::BATCH_REQUESTS_MAX) {
            step.count_small_response();
        }
        let position = steps.first().map_or(Position(0), |step| Position::of(step.key()));
        Ok(Self::new(position, steps, transaction))
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let start = bytes.len();
        put_part(bytes, |bytes| {
            if let Some(transaction) = &self.transaction {
                postcard::to_extend(&(&transaction.conditions, &transaction.conditions.ttl_starts), bytes)
                    .expect("conditions are plain data");
            }
            Ok(())
        })?;
        for step in &self.steps {
            put_address(bytes, step.service(), step.key());
            put_part(bytes, |bytes| step.encode(bytes))?;
            check_message_size(bytes.len() - start, "the request has")?;
        }
        Ok(())
    }

    pub(super) fn encode_response(&self, bytes: &mut Vec<u8>) -> Result<(), Error> {
        let start = bytes.len();
        for step in &self.steps {
            let encoded = put_part(bytes, |bytes| step.encode_response(bytes));
            encoded.map_err(|error| after_run(error, self.state.is_read))?;
            check_response_size(bytes.len() - start, self.state.is_read)?;
        }
        Ok(())
    }

    pub(super) fn take_response(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        for step in &mut self.steps {
            step.take_response(take_part(&mut bytes).ok_or_else(invalid_response)?)?;
        }
        Ok(())
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &dyn Operation> {
        self.steps.iter().map(Box::as_ref)
    }

    /// Whether it names a record with this property. A single request on a header counts as naming none.
    pub(super) fn names_any(&self, holds: impl Fn(&Bytes) -> bool) -> bool {
        self.transaction.is_some()
            && (self.watched().iter().any(|(name, _)| holds(name))
                || self.steps().any(|step| holds(step.key()) || step.scope().names.iter().any(&holds)))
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

    pub(super) fn run(
        &mut self,
        site: Site<'_>,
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
            let service = self.steps.first().map_or("", |step| step.service());
            ShardTransactor::new(site, proposal, service, check_time, &mut self.state.events)
                .run(|keys| run_steps(&mut self.steps, keys, &site.requests.clients.memory))
        } else {
            self.run_on_cells(site, proposal)
        };
        if proposal.revision() > revision {
            let lease_ms = self.steps.iter().filter_map(|step| step.lease_ms()).max();
            proposal.note_deadline(lease_ms.map(|lease_ms| proposal.now_ms().saturating_add(lease_ms)));
        }
        progress
    }

    fn run_on_cells(
        &mut self,
        Site { requests, view, bucket }: Site<'_>,
        proposal: &mut Proposal<'_>,
    ) -> Result<Progress, Error> {
        let position = self.state.position;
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
                let name = step.key().clone();
                proposal.run_one((position, &name), |context, cells| run(step.as_mut(), context, cells))?;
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

    /// Answers its clients on this node.
    pub(crate) fn answer(&mut self, requests: &Requests) {
        let result = self.state.failure.take().map_or(Ok(()), Err);
        for step in &mut self.steps {
            step.answer(result.clone(), &requests.local.peering, &requests.clients.memory);
        }
        if let Some(client) = self.transaction.take().and_then(|transaction| transaction.client) {
            client.receive((result, None));
        }
    }

    #[inline]
    pub(super) fn publish_events(&mut self, requests: &Requests) {
        for step in &mut self.steps {
            requests.publish(step.take_events().as_ref());
        }
    }
}
