//! The commit seam: an admitted request is committed by a quorum of replicas, or by the Raft group of its shard.
//!
//! [`Committers::of`] makes that choice. Each committer collects requests until its owner starts them.

pub(crate) mod quorum;
pub(crate) mod raft;

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Moment, Position};

use crate::admission::Lookup;
use crate::call::CallOptions;
use crate::operation::{Channel, Operation, Recipient, Steps};
use crate::protocol::Protocol;
use crate::requests::Requests;
use crate::requests::item::transaction::Conditions;
use crate::target::Target;
use quorum::QuorumCommitter;
use raft::RaftCommitter;

/// Where and since when an admitted request runs.
#[derive(Clone, Copy)]
pub(crate) struct Admitted<'a> {
    pub(crate) requests: &'a Arc<Requests>,
    pub(crate) target: Target<'a>,
    pub(crate) options: &'a CallOptions,
    /// The start of its request timeout.
    pub(crate) began: Moment,
}

/// The requests of a transaction that has not started.
#[derive(Default)]
pub(crate) struct TransactionBody {
    pub(crate) steps: Steps,
    pub(crate) is_all_or_none: bool,
    pub(crate) conditions: Conditions,
    /// The error of the first request that was not admitted.
    pub(crate) rejection: Option<Error>,
    /// Gets the outcome of the whole.
    pub(crate) client: Option<Channel<()>>,
}

/// One way to commit. Each method answers its clients, at once or later.
pub(crate) trait Committer {
    /// Takes a request. With `ttl_start_ms`, the expiry time in the request is a TTL added to that time.
    fn add(
        &mut self,
        admitted: Admitted<'_>,
        operation: Box<dyn Operation>,
        lookup: Lookup,
        ttl_start_ms: Option<u64>,
    );

    /// Takes a transaction.
    fn add_transaction(&mut self, admitted: Admitted<'_>, body: TransactionBody);
}

/// The requests of one caller that have not started.
#[derive(Default)]
pub(crate) struct Committers {
    pub(crate) quorum: QuorumCommitter,
    pub(crate) raft: RaftCommitter,
}

/// The committer of one bucket.
pub(crate) enum Route<'c> {
    Quorum(&'c mut QuorumCommitter),
    Raft(&'c mut RaftCommitter),
}

impl Committers {
    /// Committers whose requests may share batches, also with those of other callers.
    pub(crate) fn batching() -> Self {
        Self { quorum: QuorumCommitter::batching(), raft: RaftCommitter::default() }
    }

    #[inline(always)]
    pub(crate) fn of(&mut self, protocol: Protocol) -> Route<'_> {
        match protocol {
            Protocol::Quorum => Route::Quorum(&mut self.quorum),
            Protocol::Raft => Route::Raft(&mut self.raft),
        }
    }

    /// Starts all requests that wait.
    #[inline]
    pub(crate) fn start(&mut self, requests: &Arc<Requests>) {
        self.raft.start(requests);
        self.quorum.start(requests);
    }
}

impl<'c> Route<'c> {
    #[inline(always)]
    pub(crate) fn committer(self) -> &'c mut dyn Committer {
        match self {
            Self::Quorum(quorum) => quorum,
            Self::Raft(raft) => raft,
        }
    }
}

impl TransactionBody {
    /// Answers all clients of a transaction that does not run.
    pub(crate) fn answer(self, requests: &Requests, result: Result<(), Error>) {
        if let Err(error) = &result {
            requests.metrics.count_error(error);
        }
        for mut step in self.steps {
            step.answer(result.clone(), &requests.local.peering, &requests.clients.memory);
        }
        if let Some(client) = self.client {
            client.receive((result, None));
        }
    }

    /// The names of the headers of its keys, with those that it only watches.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Bytes> {
        let watched = self.conditions.unchanged.iter().map(|(name, _)| name);
        self.steps.iter().map(|step| step.key()).chain(watched)
    }

    /// Checks the number and the places of its keys.
    fn check_keys(&self, target: Target<'_>, most: usize) -> Result<(), Error> {
        Protocol::of(target.bucket).check_places(self.names().map(|name| Position::of(name)))?;
        if self.names().count() > most {
            let message = format!("a transaction has at most {most} requests; nothing was done");
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(())
    }
}
