//! The commands that each shard serves, as rates over the last seconds.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slipring_model::Moment;
use slipring_wire::ShardLoad;

use crate::message::ShardId;

/// The rates cover so many samples, of which the timer takes one in each second.
const SAMPLES: usize = 10;

/// What a node counts for a shard.
#[derive(Clone, Copy)]
pub(crate) enum Counted {
    /// Commands that it has run as the leader.
    Within,
    /// Transactions across shards that it has served as the leader.
    Joined,
    /// Commands of its own clients that have begun here, and have spanned shards.
    Spanning,
}

#[derive(Default)]
pub(crate) struct Load {
    counts: [AtomicU64; 3],
    samples: Mutex<VecDeque<(Moment, [u64; 3])>>,
}

impl Load {
    #[inline]
    pub(crate) fn add(&self, counted: Counted, count: usize) {
        self.counts
            .get(counted as usize)
            .inspect(|total| _ = total.fetch_add(count as u64, Ordering::Relaxed));
    }

    pub(crate) fn sample(&self, now: Moment) {
        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back((now, self.totals()));
    }

    /// Returns `None` if the shard has been idle on this node.
    pub(crate) fn rates(&self, id: ShardId, now: Moment) -> Option<ShardLoad> {
        let (since, [within, joined, spanning]) =
            self.samples.lock().front().copied().unwrap_or((now, [0; 3]));
        let [all_within, all_joined, all_spanning] = self.totals();
        let seconds = now.since(since).as_secs_f64().max(1.0);
        let rate = |count: u64| count as f64 / seconds;
        let load = ShardLoad {
            bucket: id.bucket.0,
            shard: id.number,
            within: rate(all_within - within),
            joined: rate(all_joined - joined),
            spanning: rate(all_spanning - spanning),
        };
        (load.within + load.joined + load.spanning > 0.0).then_some(load)
    }

    fn totals(&self) -> [u64; 3] {
        self.counts.each_ref().map(|total| total.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use slipring_model::BucketId;

    use super::*;

    #[test]
    fn rates_forget_what_is_older_than_their_samples() {
        let (load, id) = (Load::default(), ShardId { bucket: BucketId(0), number: 0, of: 1 });
        let at = |second| Moment(0).after(Duration::from_secs(second));
        load.sample(at(0));
        load.add(Counted::Within, 100);
        load.add(Counted::Spanning, 10);
        (1..10).for_each(|second| load.sample(at(second)));
        assert_eq!(load.rates(id, at(10)).map(|load| (load.within, load.spanning)), Some((10.0, 1.0)));
        load.sample(at(10));
        assert!(load.rates(id, at(10)).is_none());
    }
}
