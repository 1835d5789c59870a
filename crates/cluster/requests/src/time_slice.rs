//! Bounds the time for which one batch holds the connection to a peer. A short batch can name gigabytes, and a connection that is
//! silent for long ends. The rest of such a batch runs as background work.

use std::time::Duration;

use tokio::time::Instant;

const LENGTH: Duration = Duration::from_millis(100);
/// The number of keys between two readings of the clock.
const KEYS_PER_CHECK: usize = 4;

#[derive(Default)]
pub(crate) struct TimeSlice {
    keys: usize,
    /// The first check. Short batches have none.
    began: Option<Instant>,
}

impl TimeSlice {
    /// Counts one more key. Returns whether it must wait for the next slice.
    pub(crate) fn is_over(&mut self) -> bool {
        self.keys += 1;
        if !self.keys.is_multiple_of(KEYS_PER_CHECK) {
            return false;
        }
        let now = Instant::now();
        now - *self.began.get_or_insert(now) >= LENGTH
    }
}
