//! Runs requests that find their own keys as transactions of a proposal.
//!
//! Invariant: a transaction joins the proposal only after the memory for its responses is held.

use std::ops::RangeInclusive;

use slipring_clients::{Held, counted};
use slipring_model::{BucketId, Error, ErrorKind, Position};
use slipring_replica::{Proposal, Purpose, is_damage};
use slipring_service::keyspace::{Keyspace, Setback, Transactor, Work};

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

pub(super) struct ShardTransactor<'t, 'b> {
    pub(super) requests: &'t Requests,
    pub(super) proposal: &'t mut Proposal<'b>,
    pub(super) bucket: BucketId,
    pub(super) shard: RangeInclusive<Position>,
    /// Whether its node runs it again across shards if it meets a key of another one.
    pub(super) may_span: bool,
    pub(super) service: &'static str,
    pub(super) wants_events: bool,
    pub(super) check_time: &'t dyn Fn() -> Result<(), Error>,
    /// The events of the transactions that have joined the proposal.
    pub(super) events: Events,
    /// The memory for the replies of a batch.
    pub(super) held: Option<Held>,
    /// The error with which a transaction of a batch was deferred, unless it only needs a later proposal.
    pub(super) deferral: Option<Error>,
}

impl ShardTransactor<'_, '_> {
    /// Runs one transaction.
    pub(super) fn run(
        &mut self,
        work: impl FnOnce(&Keyspace<'_>) -> Result<(), Error>,
    ) -> Result<Progress, Error> {
        let mut outcome =
            self.proposal.run_on_demand(self.shard.clone(), self.wants_events, self.check_time, work)?;
        if !self.proposal.take(&mut outcome)? {
            return Ok(Progress::Later);
        }
        self.events.extend(outcome.events.into_iter().map(|event| (self.bucket, event)));
        Ok(Progress::Done)
    }
}

impl Transactor for ShardTransactor<'_, '_> {
    fn transact(&mut self, work: Work<'_>) -> Result<(), Setback> {
        // The last transaction may have been a consumer, which a full disk admits.
        self.proposal.set_purpose(Purpose::Write);
        let service = self.service;
        let memory = &self.requests.clients.memory;
        let mut held = self.held.take();
        let result = self.run(|keys| {
            let bytes = counted(with_restarts(keys, || contain(service, || work(keys))?)?);
            keys.end_request()?;
            if bytes > 0 {
                let held = held.get_or_insert_with(|| memory.held());
                if !held.try_set(bytes) {
                    return Err(held.refusal());
                }
            }
            Ok(())
        });
        self.held = held;
        match result {
            Ok(Progress::Done) => Ok(()),
            Ok(Progress::Later) => Err(Setback::Deferred),
            // The caller knows whether the command gets more time, and whether another replica or shard has the record.
            Err(error)
                if error.kind == ErrorKind::Unavailable
                    || is_damage(&error)
                    || self.may_span && error.is_other_shard()
                    || self.proposal.has_missed() =>
            {
                self.deferral = Some(error);
                Err(Setback::Deferred)
            }
            Err(error) => Err(Setback::Rejected(error)),
        }
    }

    fn count_rejection(&self, error: &Error) {
        self.requests.metrics.count_error(error);
    }
}
