//! The running requests of a bucket in the memory budget of its node.

use slipring_clients::{ClientMemory, Reservation};

use crate::bucket::RecordStore;

impl RecordStore {
    /// From now on, counts the running requests of this bucket in a pool.
    pub fn count_requests_in(&self, execution: &ClientMemory) {
        self.execution.get_or_init(|| execution.clone());
    }

    /// An empty reservation for one request.
    #[inline]
    pub(crate) fn reservation(&self) -> Reservation<'_> {
        Reservation::new(self.execution.get())
    }
}
