//! The latest time of any entry that a client of this node may have seen. It travels with jobs and with their outcomes.
//!
//! The clocks of shards differ, and a backup cuts all logs at one time. By the clocks alone, it could contain a write without an earlier
//! one that has caused it, such as the removal of a message from an outbox without its arrival in the queue.
//!
//! Invariant: if a node sends a write after it has heard the outcome of another one, the later entry has no earlier time.
//! Source: Kulkarni et al., "Logical physical clocks" (2014).

use std::sync::atomic::{AtomicU64, Ordering};

use slipring_model::planted;
use slipring_requests::LocalNode;

/// An entry's time may be this far ahead of a clock. A larger difference means that most clocks were wrong.
pub(crate) const LEAD_MS_MAX: u64 = 10_000;

#[derive(Default)]
pub(crate) struct SeenTime(AtomicU64);

impl SeenTime {
    #[inline]
    pub(crate) fn get_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn note(&self, local: &LocalNode, time_ms: u64) {
        // Planted bug: each shard stamps its entries by its own clock alone.
        if time_ms > self.get_ms() && is_plausible(local, time_ms) && !planted("ForgetSeenTime") {
            self.0.fetch_max(time_ms, Ordering::Relaxed);
        }
    }

    /// Drops a time from before a correction of the clocks. It would hide all right times until the clocks reach it.
    pub(crate) fn forget_if_wrong(&self, local: &LocalNode) {
        if !is_plausible(local, self.get_ms()) {
            self.0.store(0, Ordering::Relaxed);
        }
    }
}

fn is_plausible(local: &LocalNode, time_ms: u64) -> bool {
    time_ms < local.peering.time.agreed_ms() + LEAD_MS_MAX
}
