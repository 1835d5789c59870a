//! The ways between hosts, one for each direction: each may be cut, slow, narrow, lossy, or double its frames.

use std::collections::BTreeMap;

use super::Network;

/// A sender and a receiver.
type Way = (usize, usize);

/// The faults of all ways.
#[derive(Default)]
pub(super) struct Ways {
    /// How many cuts there are now.
    cuts: BTreeMap<Way, u32>,
    /// How much longer messages take, in milliseconds.
    slow_ms: BTreeMap<Way, u64>,
    /// Packets in a hundred that are lost.
    lost: BTreeMap<Way, u8>,
    /// Frames in a hundred that arrive twice.
    doubled: BTreeMap<Way, u8>,
    /// The bandwidth of each way. It has no limit when absent.
    pub(super) bytes_per_ms: Option<u64>,
}

impl Ways {
    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|count| *count > 0)
    }

    pub(super) fn slow_ms(&self, from: usize, to: usize) -> u64 {
        self.slow_ms.get(&(from, to)).copied().unwrap_or(0)
    }

    /// Packets in a hundred that are lost.
    pub(super) fn lost(&self, from: usize, to: usize) -> u8 {
        self.lost.get(&(from, to)).copied().unwrap_or(0)
    }

    /// Frames in a hundred that arrive twice.
    pub(super) fn doubled(&self, from: usize, to: usize) -> u8 {
        self.doubled.get(&(from, to)).copied().unwrap_or(0)
    }
}

impl Network {
    /// Cuts one way between two hosts. Cuts add up.
    pub(crate) fn block(&self, from: usize, to: usize) {
        *self.state.lock().ways.cuts.entry((from, to)).or_default() += 1;
    }

    /// Removes one cut.
    pub(crate) fn unblock(&self, from: usize, to: usize) {
        if let Some(count) = self.state.lock().ways.cuts.get_mut(&(from, to)) {
            *count = count.saturating_sub(1);
        }
    }

    /// Makes one way slower by `by_ms` milliseconds.
    pub(crate) fn slow(&self, from: usize, to: usize, by_ms: u64) {
        self.state.lock().ways.slow_ms.insert((from, to), by_ms);
    }

    /// Limits the bandwidth of each way.
    pub(crate) fn narrow(&self, mbit_per_s: u64) {
        self.state.lock().ways.bytes_per_ms = Some(mbit_per_s * 125);
        self.journal.count("narrow networks", 1);
    }

    /// Loses the given percentage of the packets of one way.
    pub(crate) fn lose(&self, from: usize, to: usize, percent: u8) {
        self.state.lock().ways.lost.insert((from, to), percent);
    }

    /// Delivers the given percentage of the frames of one way twice.
    pub(crate) fn double(&self, from: usize, to: usize, percent: u8) {
        self.state.lock().ways.doubled.insert((from, to), percent);
    }

    /// Ends all faults of ways, and sends strangers away.
    pub(crate) fn heal(&self) {
        let mut state = self.state.lock();
        state.ways = Ways::default();
        state.strangers.leave();
    }
}
