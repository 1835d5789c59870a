//! Statistics of commands: their number, durations and errors.
//!
//! Each connection counts in its own [`Tally`], and adds it to the shared counters once per run of equal commands. So
//! most commands of a pipeline touch no shared counter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_node::{BucketCounters, DURATION_BUCKETS, Durations, Gateway, RequestGroup, duration_bucket};
use tokio::time::Instant;

use crate::write::Counts;

/// The shortest period for a rate.
const RATE_TIME_MIN: Duration = Duration::from_millis(100);

pub(crate) struct Stats {
    /// By the index of the command in the table.
    commands: Vec<Counters>,
    /// The durations in the node's metrics. No command resets them.
    durations: Durations,
    hits: AtomicU64,
    misses: AtomicU64,
    input_bytes: AtomicU64,
    output_bytes: AtomicU64,
    /// By the first word of the error.
    errors: Mutex<BTreeMap<String, u64>>,
    rate: Mutex<Rate>,
}

struct Counters {
    group: RequestGroup,
    nanos: AtomicU64,
    buckets: [AtomicU64; DURATION_BUCKETS],
    /// Commands that were refused because of their arguments.
    rejected: AtomicU64,
    /// Commands that replied with an error.
    failed: AtomicU64,
}

struct Rate {
    since: Instant,
    commands: u64,
    per_second: u64,
}

/// The counters of one command.
pub(crate) struct Summary {
    pub(crate) calls: u64,
    pub(crate) took: Duration,
    pub(crate) rejected: u64,
    pub(crate) failed: u64,
    /// The cumulative histogram: upper limits in microseconds, and the number of calls up to each. Omits empty buckets.
    pub(crate) histogram: Vec<(u64, u64)>,
}

/// Equal commands of one connection with similar durations, which are not in the shared counters yet.
#[derive(Default)]
pub(crate) struct Tally {
    command: usize,
    bucket: usize,
    calls: u64,
    nanos: u64,
    /// The counters of the connection's database.
    database: Option<Arc<BucketCounters>>,
    /// All calls that the connection has settled.
    settled_calls: u64,
}

fn nanos(took: Duration) -> u64 {
    u64::try_from(took.as_nanos()).unwrap_or(u64::MAX)
}

impl Counters {
    fn new(group: RequestGroup) -> Self {
        let (nanos, buckets, rejected, failed) = Default::default();
        Self { group, nanos, buckets, rejected, failed }
    }
}

impl Tally {
    /// Counts commands that have run, each with this duration.
    pub(crate) fn add(&mut self, stats: &Stats, command: usize, (calls, took): (u64, Duration)) {
        let nanos = nanos(took);
        let bucket = duration_bucket(nanos);
        if (command, bucket) != (self.command, self.bucket) {
            self.settle(stats);
            (self.command, self.bucket) = (command, bucket);
        }
        self.calls += calls;
        self.nanos = self.nanos.saturating_add(nanos.saturating_mul(calls));
    }

    /// Adds the tally to the shared counters.
    pub(crate) fn settle(&mut self, stats: &Stats) {
        if let Some(counters) = stats.commands.get(self.command).filter(|_| self.calls > 0) {
            counters.nanos.fetch_add(self.nanos, Relaxed);
            if let Some(bucket) = counters.buckets.get(self.bucket) {
                bucket.fetch_add(self.calls, Relaxed);
            }
            let of = (Gateway::Redis, counters.group);
            stats.durations.add_many(of, self.bucket, (self.calls, self.nanos));
            if let Some(database) = &self.database
                && counters.group != RequestGroup::Other
            {
                database.add_commands(self.bucket, self.calls, self.nanos);
            }
        }
        self.settled_calls += self.calls;
        (self.calls, self.nanos) = (0, 0);
    }

    /// Counts the later commands for another database.
    pub(crate) fn select(&mut self, stats: &Stats, database: Option<Arc<BucketCounters>>) {
        self.settle(stats);
        self.database = database;
    }

    /// All commands of the connection so far.
    pub(crate) fn total_calls(&self) -> u64 {
        self.settled_calls + self.calls
    }
}

impl Stats {
    /// Creates counters for commands and subcommands of these groups.
    pub(crate) fn new(commands: impl Iterator<Item = RequestGroup>, durations: Durations) -> Self {
        Self {
            commands: commands.map(Counters::new).collect(),
            durations,
            hits: 0.into(),
            misses: 0.into(),
            input_bytes: 0.into(),
            output_bytes: 0.into(),
            errors: Mutex::default(),
            rate: Mutex::new(Rate { since: Instant::now(), commands: 0, per_second: 0 }),
        }
    }

    pub(crate) fn reject(&self, command: usize) {
        if let Some(counters) = self.commands.get(command) {
            counters.rejected.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn fail(&self, command: usize) {
        if let Some(counters) = self.commands.get(command) {
            counters.failed.fetch_add(1, Relaxed);
        }
    }

    /// Counts the calls of a command in a script. Their time belongs to the script, and they are no requests of the node.
    pub(crate) fn add_from_script(&self, command: usize, calls: u32, failed: u32, rejected: u32) {
        if let Some(counters @ Counters { buckets: [shortest, ..], .. }) = self.commands.get(command) {
            shortest.fetch_add(calls.into(), Relaxed);
            counters.failed.fetch_add(failed.into(), Relaxed);
            counters.rejected.fetch_add(rejected.into(), Relaxed);
        }
    }

    /// Adds the counts of a connection.
    pub(crate) fn take(&self, counts: &mut Counts) {
        for (total, more) in [
            (&self.hits, std::mem::take(&mut counts.hits)),
            (&self.misses, std::mem::take(&mut counts.misses)),
            (&self.input_bytes, std::mem::take(&mut counts.input_bytes)),
            (&self.output_bytes, std::mem::take(&mut counts.output_bytes)),
        ] {
            if more > 0 {
                total.fetch_add(more, Relaxed);
            }
        }
        if !counts.errors.is_empty() {
            let mut errors = self.errors.lock();
            for (word, count) in std::mem::take(&mut counts.errors) {
                *errors.entry(word).or_default() += count;
            }
            counts.refusals.clear();
        }
        counts.expires_at = None;
        counts.error_count = 0;
    }

    pub(crate) fn of(&self, command: usize) -> Summary {
        let load = |counter: &AtomicU64| counter.load(Relaxed);
        let Some(counters) = self.commands.get(command) else { return Summary::default() };
        let (mut calls, mut histogram) = (0, Vec::new());
        for (power, count) in counters.buckets.iter().map(load).enumerate() {
            calls += count;
            if count > 0 {
                histogram.push((1 << power, calls));
            }
        }
        let took = Duration::from_nanos(load(&counters.nanos));
        Summary { calls, took, histogram, rejected: load(&counters.rejected), failed: load(&counters.failed) }
    }

    /// The number of commands that have run.
    pub(crate) fn calls(&self) -> u64 {
        self.commands.iter().flat_map(|counters| &counters.buckets).map(|bucket| bucket.load(Relaxed)).sum()
    }

    /// The number of commands per second since the last call of this function.
    pub(crate) fn calls_per_second(&self) -> u64 {
        let mut rate = self.rate.lock();
        let (elapsed, commands) = (rate.since.elapsed(), self.calls());
        if elapsed >= RATE_TIME_MIN {
            let per_second = commands.saturating_sub(rate.commands) as f64 / elapsed.as_secs_f64();
            *rate = Rate { since: Instant::now(), commands, per_second: per_second as u64 };
        }
        rate.per_second
    }

    /// The number of reads of keys with a value, and without one.
    pub(crate) fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.load(Relaxed), self.misses.load(Relaxed))
    }

    /// The bytes received from clients, and sent to them.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        (self.input_bytes.load(Relaxed), self.output_bytes.load(Relaxed))
    }

    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    /// Resets all counters.
    pub(crate) fn reset(&self) {
        let counters = self.commands.iter().flat_map(|counters| {
            counters.buckets.iter().chain([&counters.nanos, &counters.rejected, &counters.failed])
        });
        let others = [&self.hits, &self.misses, &self.input_bytes, &self.output_bytes];
        counters.chain(others).for_each(|counter| counter.store(0, Relaxed));
        self.errors.lock().clear();
        *self.rate.lock() = Rate { since: Instant::now(), commands: 0, per_second: 0 };
    }
}

impl Default for Summary {
    fn default() -> Self {
        Self { calls: 0, took: Duration::ZERO, rejected: 0, failed: 0, histogram: Vec::new() }
    }
}

impl Summary {
    pub(crate) fn micros_per_call(&self) -> f64 {
        if self.calls == 0 { 0.0 } else { self.took.as_secs_f64() * 1e6 / self.calls as f64 }
    }

    /// The duration in microseconds that this share of all calls did not exceed, with the precision of the histogram.
    pub(crate) fn percentile(&self, share: f64) -> u64 {
        let wanted = (self.calls as f64 * share).ceil() as u64;
        self.histogram.iter().find(|(_, calls)| *calls >= wanted).map_or(0, |(micros, _)| *micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_count_for_the_database_of_their_time() {
        let stats = Stats::new([RequestGroup::Write, RequestGroup::Other].into_iter(), Durations::default());
        let databases: [Arc<BucketCounters>; 2] = Default::default();
        let mut tally = Tally::default();
        for (database, calls) in databases.iter().zip([3, 5]) {
            tally.select(&stats, Some(Arc::clone(database)));
            tally.add(&stats, 1, (1, Duration::ZERO));
            tally.add(&stats, 0, (calls, Duration::ZERO));
        }
        assert_eq!(tally.total_calls(), 10);
        tally.settle(&stats);
        assert_eq!(databases.map(|database| database.commands().iter().sum::<u64>()), [3, 5]);
    }

    #[test]
    fn summary_includes_all_settled_tallies() {
        let groups = [RequestGroup::Read; 3].into_iter();
        let (stats, mut tally) = (Stats::new(groups, Durations::default()), Tally::default());
        for (command, micros) in [(1, 1), (1, 1), (1, 3), (2, 100), (1, 1)] {
            tally.add(&stats, command, (1, Duration::from_micros(micros)));
        }
        assert_eq!(stats.calls(), 4, "the last tally is not settled yet");
        tally.settle(&stats);
        tally.settle(&stats);
        let first = stats.of(1);
        assert_eq!((first.calls, first.histogram.clone()), (4, vec![(1, 3), (4, 4)]));
        assert_eq!(
            (first.took, first.percentile(0.5), first.percentile(0.99)),
            (Duration::from_micros(6), 1, 4)
        );
        assert_eq!((stats.of(2).histogram, stats.calls()), (vec![(128, 1)], 5));
        stats.reset();
        assert_eq!((stats.calls(), stats.of(1).micros_per_call()), (0, 0.0));
    }
}
