//! The delays of a cluster, and the times that a conversion derives from them.
//!
//! Invariant: no time depends on the amount of data to copy. So busy writers cannot prolong their own pause.

use std::time::Duration;

use slipring_model::Error;
use tokio::time::Instant;

use super::buckets::Buckets;
use super::message::Task;

/// On fast disks and networks, the time from the proposal of a fence to that of its end. The layout group needs the rest of a second.
const FENCE_TIME: Duration = Duration::from_millis(750);
/// No delays justify a longer fence.
const FENCE_TIME_MAX: Duration = Duration::from_secs(60);
/// On fast disks and networks, a round of this length is short.
const SHORT_ROUND: Duration = Duration::from_millis(150);
/// The round trips and syncs that follow each other in a fence and in a round, with a margin.
const FENCE_ROUND_TRIPS: u32 = 32;
const FENCE_SYNCS: u32 = 24;
const ROUND_ROUND_TRIPS: u32 = 8;
const ROUND_SYNCS: u32 = 4;
/// The fastest of so many samples counts, because a busy moment says little about a disk or a network.
const SAMPLES: usize = 3;

/// The delays of the slowest member. The default stands for a fast cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delays {
    pub(super) are_measured: bool,
    round_trip: Duration,
    sync: Duration,
    /// The time from a proposal until every member uses the new layout.
    layout_change: Duration,
}

impl Delays {
    pub(super) async fn measure(buckets: &Buckets<'_>, layout_change: Duration) -> Result<Self, Error> {
        let mut round_trip = Duration::MAX;
        let mut remote_sync = Duration::MAX;
        for _ in 0..SAMPLES {
            let began = Instant::now();
            buckets.converter.probe_members().await?;
            round_trip = round_trip.min(began.elapsed());
            let began = Instant::now();
            buckets.ask_all::<()>(Task::Sync).await?;
            remote_sync = remote_sync.min(began.elapsed());
        }
        Ok(Self {
            are_measured: true,
            round_trip,
            sync: remote_sync.saturating_sub(round_trip),
            layout_change,
        })
    }

    /// The time that the steps of a fence may need, even with little to copy.
    pub(super) fn fence_steps(&self) -> Duration {
        // A slow disk may sync quickly while it has nothing to write. A change of the layout always writes.
        let disks = (self.sync * FENCE_SYNCS).max(self.layout_change);
        (self.round_trip * FENCE_ROUND_TRIPS + disks).min(FENCE_TIME_MAX)
    }

    /// The time for the last copy, once the layout group has taken `raising` to raise the fence. No client has paused meanwhile.
    pub(super) fn last_copy(&self, raising: Duration) -> Duration {
        FENCE_TIME.saturating_sub(raising).max(FENCE_TIME / 2).max(self.fence_steps())
    }

    /// A round that has taken no longer leaves few enough changes for a fence.
    pub(super) fn short_round(&self) -> Duration {
        SHORT_ROUND.max(self.round_trip * ROUND_ROUND_TRIPS + self.sync * ROUND_SYNCS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(round_trip_ms: u64, sync_ms: u64, layout_change_ms: u64) -> Delays {
        Delays {
            are_measured: true,
            round_trip: Duration::from_millis(round_trip_ms),
            sync: Duration::from_millis(sync_ms),
            layout_change: Duration::from_millis(layout_change_ms),
        }
    }

    #[test]
    fn fast_cluster_keeps_the_short_pause() {
        for fast in [Delays::default(), delays(1, 1, 20), delays(3, 10, 170)] {
            assert_eq!(fast.layout_change + fast.last_copy(fast.layout_change), FENCE_TIME, "{fast:?}");
            assert_eq!(fast.short_round(), SHORT_ROUND, "{fast:?}");
        }
    }

    #[test]
    fn each_delay_prolongs_the_fence_up_to_its_limit() {
        for slow in [delays(100, 1, 20), delays(1, 40, 20), delays(1, 0, 3_300)] {
            assert!(slow.last_copy(slow.layout_change) > FENCE_TIME, "{slow:?}");
        }
        assert_eq!(delays(1, 9_000, 20).last_copy(Duration::ZERO), FENCE_TIME_MAX);
    }

    #[test]
    fn round_of_one_read_and_one_write_is_short() {
        for slow in [delays(100, 1, 400), delays(1, 200, 3_300)] {
            assert!(slow.short_round() > slow.round_trip * 5 + slow.sync * 2, "{slow:?}");
        }
    }
}
