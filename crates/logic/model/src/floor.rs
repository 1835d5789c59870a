//! Floors: the writes of a partition that all its replicas have, and the three steps in which a floor comes into force.
//!
//! Each round of the purge moves a floor on by one step, and refuses all messages from before the round.
//!
//! Invariant: no replica uses a floor for one step until all replicas use it for the step before.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// A GC watermark: all writes up to a stamp, and all expiry up to a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Floor {
    /// The stamp of the last write.
    pub stamp: Timestamp,
    /// The Unix millisecond of the last expiry.
    pub expired_ms: u64,
}

/// The GC watermarks of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Floors {
    /// The layout epoch of the last round, or 0. The partition refuses requests under older layouts.
    pub epoch: u64,
    /// New writes get later stamps.
    pub sealed: Floor,
    /// The epoch of the round before. Every replica has seen all writes under older layouts.
    pub seen_epoch: u64,
    /// Every replica has seen these writes. A trace of them gives way to any newer write.
    pub seen: Floor,
    /// Traces of these writes are removed.
    pub swept: Floor,
}

impl Floor {
    /// Whether this floor includes all of another one. The default floor includes nothing.
    #[must_use]
    #[inline]
    pub fn covers(self, other: Self) -> bool {
        self.stamp.0 > 0 && other.stamp <= self.stamp && other.expired_ms <= self.expired_ms
    }

    /// The highest floor that both cover.
    #[must_use]
    pub fn below(self, other: Self) -> Self {
        Self { stamp: self.stamp.min(other.stamp), expired_ms: self.expired_ms.min(other.expired_ms) }
    }
}

impl Floors {
    /// The highest stamp of a floor. One is left for the writes above it.
    pub const STAMP_MAX: Timestamp = Timestamp(Timestamp::LATEST.0 - 1);

    /// The floors after the first round since the start of a replica, which only raises the fence.
    ///
    /// That replica may have sent a write and then lost it. The write could arrive after the exchanges, and count as seen by all.
    #[must_use]
    pub fn fenced(self, epoch: u64) -> Self {
        Self { epoch, ..self }
    }

    /// The floors after any other round at `epoch`, which seals at least `next`. Each round has a higher stamp.
    #[must_use]
    pub fn advanced(self, epoch: u64, next: Floor) -> Self {
        let stamp = next.stamp.max(Timestamp(self.sealed.stamp.0 + 1)).min(Self::STAMP_MAX);
        let sealed = Floor { stamp, expired_ms: next.expired_ms.max(self.sealed.expired_ms) };
        Self { epoch, sealed, seen_epoch: self.epoch, seen: self.sealed, swept: self.seen }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn floor(stamp: u64, expired_ms: u64) -> Floor {
        Floor { stamp: Timestamp(stamp), expired_ms }
    }

    #[test]
    fn floor_is_swept_two_rounds_after_its_seal() {
        let first = Floors::default().advanced(7, floor(50, 5));
        let second = first.advanced(8, floor(40, 0));
        let third = second.advanced(9, floor(u64::MAX, 6));
        assert_eq!(
            [first, second, third].map(|floors| floors.swept.covers(floor(50, 5))),
            [false, false, true]
        );
        assert_eq!((third.seen, third.seen_epoch), (floor(51, 5), 8), "a floor never sinks");
        assert!(third.sealed.stamp < Timestamp::LATEST);
        assert!(!third.swept.covers(floor(51, 0)) && !third.swept.covers(floor(1, 6)));
        assert!(!Floor::default().covers(Floor::default()));
    }
}
