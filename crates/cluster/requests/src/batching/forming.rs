//! Batches before their start. Requests join them one by one.

use std::any::TypeId;

use slipring_model::{NodeId, Position};

use crate::batch::Batch;
use crate::batching::list::{Kind, List};
use crate::params::RequestParams;
use crate::target::Target;

/// The least number of requests for which a new batch has room.
const ROOM_MIN: usize = 2;

/// Batches in the order of their first requests.
#[derive(Default)]
pub(crate) struct Forming {
    batches: Vec<Formed>,
    requests: usize,
    /// The size of the largest batch at the last start. New batches get room for this many requests.
    usual: usize,
}

/// Requests with the same parameters, type, coordinator and replicas.
pub(crate) struct Formed {
    pub(crate) batch: Batch,
    pub(crate) coordinator: NodeId,
    /// The epoch of the layout that has these replicas.
    pub(crate) epoch: u64,
    /// The parameters of the first request. The deadline of the batch falls as others join, and this one stays.
    first: RequestParams,
    replica_set: usize,
    kind: TypeId,
}

impl Forming {
    /// The number of requests in all batches.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.requests
    }

    /// Announces the given number of requests, most of them for one batch.
    pub(crate) fn expect(&mut self, requests: usize) {
        self.usual = requests;
    }

    /// Whether a request with other parameters has this position.
    pub(crate) fn conflicts(&self, position: Position, params: &RequestParams) -> bool {
        let mut others = self.batches.iter().filter(|formed| !formed.first.admit(params));
        others.any(|formed| formed.batch.positions.contains(&position))
    }

    /// Makes a request a member of a batch. The caller must add its operation to the list. Returns `None` if `choose` finds no
    /// coordinator.
    #[inline(always)]
    pub(crate) fn join(
        &mut self,
        target: Target<'_>,
        params: RequestParams,
        kind: Kind,
        first_choice: &NodeId,
        choose: impl FnOnce() -> Option<NodeId>,
    ) -> Option<&mut dyn List> {
        let epoch = target.view.epoch();
        let replica_set = target.place.replica_set;
        let find = |coordinator: &NodeId| {
            self.batches.iter().rposition(|formed| {
                formed.coordinator == *coordinator
                    && (formed.replica_set, formed.epoch, formed.kind) == (replica_set, epoch, kind.id)
                    && formed.first.admit(&params)
            })
        };
        // If that node coordinates a batch already, its health was checked a moment ago.
        let mut number = find(first_choice);
        if number.is_none() {
            let coordinator = choose()?;
            number = find(&coordinator);
            if number.is_none() {
                let room = self.usual.max(ROOM_MIN);
                let mut batch = Batch::new(params, target.position, (kind.list)(room));
                batch.is_shared = true;
                batch.positions.reserve(room - 1);
                self.batches.push(Formed {
                    batch,
                    coordinator,
                    epoch,
                    first: params,
                    replica_set,
                    kind: kind.id,
                });
                self.requests += 1;
                return Some(self.batches.last_mut()?.batch.operations.as_mut());
            }
        }
        let batch = &mut self.batches.get_mut(number?)?.batch;
        batch.params.deadline = batch.params.deadline.min(params.deadline);
        batch.positions.push(target.position);
        self.requests += 1;
        Some(batch.operations.as_mut())
    }

    /// Moves all batches of `other` behind these ones.
    pub(crate) fn append(&mut self, other: &mut Self) {
        self.batches.append(&mut other.batches);
        self.requests += std::mem::take(&mut other.requests);
    }

    /// Removes all batches, in the order of `rank`. Batches of equal rank keep their order.
    pub(crate) fn drain(&mut self, rank: impl Fn(&Formed) -> bool) -> impl Iterator<Item = Formed> {
        self.usual = self.batches.iter().map(|formed| formed.batch.len()).max().unwrap_or(self.usual);
        self.requests = 0;
        self.batches.sort_by_key(rank);
        self.batches.drain(..)
    }
}
