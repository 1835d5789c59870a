//! Runs requests that find their own keys as transactions of a proposal.
//!
//! Invariant: a transaction joins the proposal only after the memory for its responses is held.

use bytes::Bytes;
use slipring_clients::{ClientMemory, Held, counted};
use slipring_model::{Error, ErrorKind, Position};
use slipring_replica::{Proposal, Purpose, ShardState, View, is_damage};
use slipring_service::keyspace::{Keyspace, Setback, StringWork, Transactor, Work};

use super::Requests;
use crate::on_demand::with_restarts;
use crate::operation::events::Events;
use crate::operation::run::contain;

/// The result of an attempt to run a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It has its response.
    Done,
    /// It has had no effect, and needs a later proposal that takes changes.
    Later,
}

/// The node and the bucket in which an item runs.
#[derive(Clone, Copy)]
pub struct Site<'s> {
    /// The requests of the node.
    pub requests: &'s Requests,
    /// Its layout.
    pub view: &'s View,
    /// Its records of the bucket.
    pub bucket: &'s ShardState,
}

pub(crate) struct ShardTransactor<'t, 'b> {
    site: Site<'t>,
    proposal: &'t mut Proposal<'b>,
    service: &'static str,
    wants_events: bool,
    check_time: &'t dyn Fn() -> Result<(), Error>,
    /// The events of the transactions that have joined the proposal.
    events: &'t mut Events,
    /// The memory for the replies of a batch.
    pub(crate) held: Option<Held>,
    /// The error with which a transaction of a batch was deferred, unless it only needs a later proposal.
    pub(crate) deferral: Option<Error>,
}

impl<'t, 'b> ShardTransactor<'t, 'b> {
    /// Begins a run of an item, and drops the `events` of its last one.
    #[inline]
    pub(crate) fn new(
        site: Site<'t>,
        proposal: &'t mut Proposal<'b>,
        service: &'static str,
        check_time: &'t dyn Fn() -> Result<(), Error>,
        events: &'t mut Events,
    ) -> Self {
        events.clear();
        let wants_events = site.view.layout.key_events().are_on();
        Self { site, proposal, service, wants_events, check_time, events, held: None, deferral: None }
    }

    /// Runs one transaction.
    pub(crate) fn run(
        &mut self,
        work: impl FnOnce(&Keyspace<'_>) -> Result<(), Error>,
    ) -> Result<Progress, Error> {
        let mut outcome =
            self.proposal.run_on_demand(self.proposal.shard(), self.wants_events, self.check_time, work)?;
        if !self.proposal.take(&mut outcome)? {
            return Ok(Progress::Later);
        }
        self.events.extend(outcome.events.into_iter().map(|event| (self.site.bucket.id, event)));
        Ok(Progress::Done)
    }

    #[cold]
    fn setback(&mut self, error: Error) -> Setback {
        // The caller knows whether the command gets more time, and whether another replica or shard has the record.
        let may_succeed_later = error.kind == ErrorKind::Unavailable
            || is_damage(&error)
            || self.proposal.reaches_all_shards() && error.is_other_shard()
            || self.proposal.has_missed();
        if !may_succeed_later {
            return Setback::Rejected(error);
        }
        self.deferral = Some(error);
        Setback::Deferred
    }
}

impl Transactor for ShardTransactor<'_, '_> {
    fn transact(&mut self, work: Work<'_>) -> Result<(), Setback> {
        // The last transaction may have been a consumer, which a full disk admits.
        self.proposal.set_purpose(Purpose::Write);
        let service = self.service;
        let memory = &self.site.requests.clients.memory;
        let mut held = self.held.take();
        let result = self.run(|keys| {
            let bytes = with_restarts(keys, || contain(service, || work(keys))?)?;
            keys.end_request()?;
            hold_replies(&mut held, memory, bytes)
        });
        self.held = held;
        match result {
            Ok(Progress::Done) => Ok(()),
            Ok(Progress::Later) => Err(Setback::Deferred),
            Err(error) => Err(self.setback(error)),
        }
    }

    fn on_string(
        &mut self,
        name: &Bytes,
        position: Position,
        consumes: bool,
        work: StringWork<'_>,
    ) -> Result<bool, Setback> {
        // Only a keyspace collects events, and knows the name of a key that a rule has moved.
        if self.wants_events || self.site.bucket.policy.together.matches(name) {
            return Ok(false);
        }
        self.proposal.set_purpose(Purpose::consume_if(consumes));
        let (service, held, memory) = (self.service, &mut self.held, &self.site.requests.clients.memory);
        let result = self.proposal.run_on_string(position, name, &mut |context, cells| {
            hold_replies(held, memory, contain(service, || work(context, cells))?)
        });
        result.map_err(|error| self.setback(error))
    }

    fn prefetch(&self, positions: &[Position]) {
        self.site.bucket.prefetch_reads(positions);
    }

    fn count_rejection(&self, error: &Error) {
        self.site.requests.metrics.count_error(error);
    }
}

/// Holds the memory for all replies that a batch has so far.
#[inline]
pub(super) fn hold_replies(
    held: &mut Option<Held>,
    memory: &ClientMemory,
    bytes: usize,
) -> Result<(), Error> {
    match counted(bytes) {
        0 => Ok(()),
        bytes => {
            let held = held.get_or_insert_with(|| memory.held());
            if held.try_set(bytes) { Ok(()) } else { Err(held.refusal()) }
        }
    }
}
