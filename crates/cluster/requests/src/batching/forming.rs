//! Batches before their start. Requests join them one by one.

use std::any::TypeId;

use slipring_model::{NodeId, Position};
use smallvec::SmallVec;

use crate::batching::list::{Kind, List};
use crate::batching::members::Members;
use crate::in_flight::RequestParams;

/// A new batch has room for at least so many requests.
const ROOM_MIN: usize = 2;

/// Batches in the order of their first requests.
#[derive(Default)]
pub(crate) struct Forming {
    batches: Vec<Formed>,
    requests: usize,
    /// The size of the largest batch at the last start. New batches get room for so many requests.
    usual: usize,
}

/// Requests with the same parameters, type, coordinator and replicas.
pub(crate) struct Formed {
    pub(crate) members: Members,
    pub(crate) coordinator: NodeId,
    /// The epoch of the layout that has these replicas.
    pub(crate) epoch: u64,
    /// The parameters of the first request. The deadline of the members falls as others join, and this one stays.
    first: RequestParams,
    replica_set: usize,
    kind: TypeId,
}

/// A request that looks for a batch.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) params: RequestParams,
    pub(crate) kind: Kind,
    pub(crate) position: Position,
    pub(crate) replica_set: usize,
    pub(crate) epoch: u64,
}

impl Forming {
    /// The number of requests in all batches.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.requests
    }

    /// Announces so many requests, most of them for one batch.
    pub(crate) fn expect(&mut self, requests: usize) {
        self.usual = requests;
    }

    /// Whether a request with other parameters has this position.
    pub(crate) fn conflicts(&self, position: Position, params: &RequestParams) -> bool {
        let mut others = self.batches.iter().filter(|batch| !batch.first.admit(params));
        others.any(|batch| batch.members.positions.contains(&position))
    }

    /// The number of the batch with this coordinator that a request fits into.
    #[inline]
    pub(crate) fn find(&self, candidate: &Candidate, coordinator: &NodeId) -> Option<usize> {
        self.batches.iter().rposition(|batch| {
            batch.coordinator == *coordinator
                && (batch.replica_set, batch.epoch, batch.kind)
                    == (candidate.replica_set, candidate.epoch, candidate.kind.id)
                && batch.first.admit(&candidate.params)
        })
    }

    /// Adds an empty batch for a request. Returns its number.
    pub(crate) fn open(&mut self, candidate: &Candidate, coordinator: NodeId) -> usize {
        let Candidate { params, kind, replica_set, epoch, .. } = *candidate;
        let room = self.usual.max(ROOM_MIN);
        let members = Members {
            params,
            positions: SmallVec::with_capacity(room),
            operations: (kind.list)(room),
            tenures: SmallVec::new(),
        };
        self.batches.push(Formed { members, coordinator, epoch, first: params, replica_set, kind: kind.id });
        self.batches.len() - 1
    }

    /// Counts a request as a member of a batch. The caller must add its operation to the list.
    #[inline]
    pub(crate) fn join(&mut self, number: usize, candidate: &Candidate) -> &mut dyn List {
        let members = &mut self.batches.get_mut(number).expect("the batch was found or opened").members;
        members.params.deadline = members.params.deadline.min(candidate.params.deadline);
        members.positions.push(candidate.position);
        self.requests += 1;
        members.operations.as_mut()
    }

    /// Moves all batches of `other` behind these ones.
    pub(crate) fn append(&mut self, other: &mut Self) {
        self.batches.append(&mut other.batches);
        self.requests += std::mem::take(&mut other.requests);
    }

    /// Removes all batches, in the order of `rank`. Batches of equal rank keep their order.
    pub(crate) fn drain(&mut self, rank: impl Fn(&Formed) -> bool) -> impl Iterator<Item = Formed> {
        self.usual = self.batches.iter().map(|batch| batch.members.len()).max().unwrap_or(self.usual);
        self.requests = 0;
        self.batches.sort_by_key(rank);
        self.batches.drain(..)
    }
}
