//! A batch: requests with the same parameters and replicas. Every step of a quorum request works on a batch.
//!
//! Invariant: only a shared batch has more than one request, and a request that has left it never shares again.

use slipring_model::Position;
use slipring_peering::traces::Trace;
use smallvec::SmallVec;

use crate::batching::list::List;
use crate::operation::Operation;
use crate::params::RequestParams;
use crate::tenures::BatchTenures;

/// Requests by their index.
pub(crate) struct Batch {
    pub(crate) params: RequestParams,
    /// The positions of all requests, also of those that have left.
    pub(crate) positions: SmallVec<Position, 4>,
    pub(crate) operations: Box<dyn List>,
    /// One for each position, once this node may coordinate the writes.
    pub(crate) tenures: BatchTenures,
    /// Whether it uses the messages for many keys. They carry no options and no repairs, and cannot wait for a new layout.
    pub(crate) is_shared: bool,
    /// Whether a replica has rejected it because it does not run the service.
    pub(crate) lacks_service: bool,
    pub(crate) trace: Option<Box<Trace>>,
}

impl Batch {
    /// A batch that is not shared. `operations` contains or receives its request.
    pub(crate) fn new(params: RequestParams, position: Position, operations: Box<dyn List>) -> Self {
        Self {
            params,
            positions: SmallVec::from([position]),
            operations,
            tenures: BatchTenures::new(),
            is_shared: false,
            lacks_service: false,
            trace: None,
        }
    }

    /// A batch of one request, within the current trace.
    pub(crate) fn of(params: RequestParams, position: Position, operation: impl Operation + 'static) -> Self {
        let mut batch = Self::new(params, position, Box::new(vec![Some(operation)]));
        batch.trace = Trace::new(slipring_peering::traces::current());
        batch
    }

    /// The number of requests, with those that have left.
    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    /// The position of the first request.
    pub(crate) fn position(&self) -> Position {
        *self.positions.first().expect("a batch begins with a request")
    }

    /// The request of a batch that is not shared.
    pub(crate) fn only(&mut self) -> &mut dyn Operation {
        assert!(!self.is_shared, "a request leaves its shared batch before a step for one key");
        self.operations.get(0).expect("a batch of one ends with its answer")
    }

    /// Moves a request into a batch of its own, unless it has left.
    pub(crate) fn take(&mut self, index: usize) -> Option<Self> {
        let mut own = Self::new(self.params, *self.positions.get(index)?, self.operations.take(index)?);
        own.tenures.extend(self.tenures.get(index).cloned());
        own.lacks_service = self.lacks_service;
        own.trace = self.trace.take();
        Some(own)
    }

    /// A batch for each request that has not left, in order.
    pub(crate) fn split(mut self) -> impl Iterator<Item = Self> {
        (0..self.len()).filter_map(move |index| self.take(index))
    }
}
