//! The requests of a batch. They share their parameters and one array. A request gets a box only if it leaves the batch.

use slipring_model::Position;
use smallvec::SmallVec;

use crate::batching::list::List;
use crate::in_flight::{RequestParams, Work};
use crate::tenures::BatchTenures;

/// Requests by their index.
pub(crate) struct Members {
    pub(crate) params: RequestParams,
    /// The positions of all requests, also of those that have left.
    pub(crate) positions: SmallVec<[Position; 4]>,
    pub(crate) operations: Box<dyn List>,
    pub(crate) tenures: BatchTenures,
}

impl Members {
    /// The number of requests, with those that have left.
    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    /// Removes a request, so that it can go on alone.
    pub(crate) fn take(&mut self, index: usize) -> Option<Work> {
        let work = self.params.work(*self.positions.get(index)?, self.operations.take(index)?);
        Some(Work { tenure: self.tenures.get(index).cloned(), ..work })
    }

    /// All requests that have not left, as single ones.
    pub(crate) fn into_works(mut self) -> impl Iterator<Item = Work> {
        (0..self.len()).filter_map(move |index| self.take(index))
    }
}
