//! The part of a bucket in the memory budget of its node.

use parking_lot::Mutex;
use slipring_clients::{ClientMemory, Reservation};

use crate::bucket::{Bucket, Partition};

impl Bucket {
    /// From now on, counts the running requests of this bucket in a pool.
    pub fn count_requests_in(&self, execution: &ClientMemory) {
        self.execution.get_or_init(|| execution.clone());
    }

    /// The memory of a bucket with `1 << bits` partitions and no key.
    #[must_use]
    pub fn empty_bytes(bits: u8) -> usize {
        size_of::<Self>() + (size_of::<Mutex<Partition>>() << bits)
    }

    /// The memory of its partitions and counters. Waits for no lock.
    pub fn fixed_bytes(&self) -> usize {
        Self::empty_bytes(self.bits) + self.live.bytes()
    }

    /// An empty reservation for one request.
    #[inline]
    pub(crate) fn reservation(&self) -> Reservation<'_> {
        Reservation::new(self.execution.get())
    }
}
