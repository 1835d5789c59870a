//! The commands that each shard serves, as rates over the last seconds.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Moment, Position};
use slipring_wire::ShardLoad;

use crate::key_usage::{SampledUsage, UsageHistory};
use crate::message::ShardId;

/// The rates cover this many samples. The timer takes one sample each second.
const SAMPLES: usize = 10;

const COUNTS: usize = Counted::Straddling as usize + 1;
/// A replica counts as busy if its steps take at least this percentage of the time.
const BUSY_PERCENT: u128 = 60;

/// What a node counts for a shard.
#[derive(Clone, Copy)]
pub(crate) enum Counted {
    /// Commands that it has run as the leader.
    Within,
    /// Transactions across shards that it has served as the leader.
    Joined,
    /// Commands of its own clients that have begun here, and have spanned shards.
    Spanning,
    /// Samples at which it was not the leader.
    Unled,
    /// The time of its replica's steps, in a bucket that splits by load.
    BusyMicros,
    /// Sampled jobs whose keys are all in the lower half, all in the upper one, or in both.
    Lower,
    Upper,
    Straddling,
}

#[derive(Default)]
pub(crate) struct Load {
    counts: [AtomicU64; COUNTS],
    wants_sample: AtomicBool,
    usage: Mutex<UsageHistory>,
    samples: Mutex<VecDeque<(Moment, [u64; COUNTS])>>,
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
        self.usage.lock().begin(now);
    }

    /// Returns `None` if the shard has been idle on this node.
    pub(crate) fn rates(&self, id: ShardId, now: Moment) -> Option<ShardLoad> {
        let (since, [within, joined, spanning, ..]) =
            self.samples.lock().front().copied().unwrap_or((now, [0; COUNTS]));
        let [all_within, all_joined, all_spanning, ..] = self.totals();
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

    /// Asks for the keys of the next job. The timer does so, so that sampling costs a busy shard no more than a quiet one.
    pub(crate) fn ask_for_sample(&self) {
        self.wants_sample.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn wants_sample(&self) -> bool {
        self.wants_sample.load(Ordering::Relaxed)
    }

    /// Notes which halves of the shard a job would reach. `requests` has the names of the keys of each of its requests.
    pub(crate) fn add_sample(&self, id: ShardId, now: Moment, requests: Vec<Vec<Bytes>>, commands: usize) {
        self.wants_sample.store(false, Ordering::Relaxed);
        let is_upper = |name: &&Bytes| Position::of(name).shard(id.of.saturating_mul(2)) % 2 == 1;
        let names = || requests.iter().flatten();
        let counted = match names().filter(is_upper).count() {
            0 => Counted::Lower,
            upper if upper == names().count() => Counted::Upper,
            _ => Counted::Straddling,
        };
        self.add(counted, 1);
        let mut usage = self.usage.lock();
        match counted {
            Counted::Straddling => usage.add_straddling(now, commands, requests),
            _ => usage.add_separable(now, commands),
        }
    }

    /// Notes a transaction across shards, if a sample is due. A split would give it more participants.
    pub(crate) fn sample_transaction(&self, now: Moment) {
        if self.wants_sample.swap(false, Ordering::Relaxed) {
            self.usage.lock().add_straddling(now, 1, Vec::new());
        }
    }

    /// The sampled key usage since this node first knew the shard.
    pub(crate) fn usage(&self, now: Moment) -> SampledUsage {
        self.usage.lock().at(now)
    }

    /// The time and the counts since the oldest sample, once there are all samples.
    fn window(&self, now: Moment) -> Option<(Duration, [u64; COUNTS])> {
        let samples = self.samples.lock();
        let (since, before) = samples.front().filter(|_| samples.len() == SAMPLES)?;
        let mut counts = self.totals();
        counts.iter_mut().zip(before).for_each(|(count, before)| *count -= before);
        Some((now.since(*since), counts))
    }

    /// The commands that the leader serves in a second. `None` unless it has led during all samples.
    pub(crate) fn steady_rate(&self, now: Moment) -> Option<u64> {
        let (time, [within, joined, _, unled, ..]) = self.window(now)?;
        (unled == 0).then(|| (within + joined) / time.as_secs().max(1))
    }

    /// Whether the replica has been busy during all samples, with requests that a split would divide between two threads.
    pub(crate) fn gains_from_split(&self, now: Moment) -> bool {
        let Some((time, [.., busy_micros, lower, upper, straddling])) = self.window(now) else {
            return false;
        };
        let requests = lower + upper + straddling;
        // A request on both halves would cost about four times as much.
        100 * u128::from(busy_micros) >= BUSY_PERCENT * time.as_micros()
            && 4 * lower.min(upper) > requests
            && 10 * straddling < requests
    }

    fn totals(&self) -> [u64; COUNTS] {
        self.counts.each_ref().map(|total| total.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::BucketId;

    use super::*;

    #[test]
    fn only_a_busy_leader_with_separable_requests_gains_from_a_split() {
        let gains = |busy_ms: usize, [lower, upper, straddling]: [usize; 3]| {
            let (load, at) = (Load::default(), |second| Moment(0).after(Duration::from_secs(second)));
            (0..10).for_each(|second| load.sample(at(second)));
            load.add(Counted::BusyMicros, 1000 * busy_ms);
            load.add(Counted::Lower, lower);
            load.add(Counted::Upper, upper);
            load.add(Counted::Straddling, straddling);
            load.gains_from_split(at(10))
        };
        assert!(gains(7_000, [60, 40, 5]));
        assert!(!gains(5_000, [60, 40, 5]), "it has time left");
        assert!(!gains(9_000, [90, 10, 0]), "one key or tag is hot");
        assert!(!gains(9_000, [40, 40, 20]), "its requests would span shards");
        assert!(!gains(9_000, [0, 0, 0]), "it is busy with upkeep");
    }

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
