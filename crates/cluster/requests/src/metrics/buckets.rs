//! The commands, errors and evictions of each bucket on this node.
//!
//! A connection keeps the counters of its bucket, so its commands need no lookup.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::RwLock;
use prometheus_client::encoding::MetricEncoder;
use slipring_model::{BucketId, Error, ErrorKind};

use super::durations::{Histogram, duration_bucket};

/// The kind of an error in the figures of a bucket. It is the same for all protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// The bucket is at its size limit.
    Oom,
    /// Too few replicas answer, or a script holds the shard.
    Unavailable,
    /// The node or the user is at a limit.
    Overloaded,
    /// A write may have taken effect.
    Unknown,
    /// Damaged data, or a bug.
    Internal,
    /// The client lacks a login or a permission.
    Denied,
    /// The request is invalid, or its condition does not hold.
    Other,
}

/// The labels, in the order of [`ErrorClass`].
const ERROR_LABELS: [&str; 7] =
    ["oom", "unavailable", "overloaded", "unknown", "internal", "denied", "other"];

/// The counters of one bucket.
#[derive(Debug, Default)]
pub struct BucketCounters {
    commands: Histogram,
    errors: [AtomicU64; ERROR_LABELS.len()],
    evicted_keys: AtomicU64,
}

/// The counters of all buckets of a node. Clones share them.
#[derive(Clone, Default)]
pub struct CountersByBucket(Arc<RwLock<BTreeMap<BucketId, Arc<BucketCounters>>>>);

impl ErrorClass {
    /// The class of an error of the platform.
    #[must_use]
    pub fn of(error: &Error) -> Self {
        match error.kind {
            _ if error.is_over_limit() => Self::Oom,
            ErrorKind::Invalid | ErrorKind::Conflict => Self::Other,
            ErrorKind::Unavailable => Self::Unavailable,
            ErrorKind::Overloaded => Self::Overloaded,
            ErrorKind::OutcomeUnknown => Self::Unknown,
            ErrorKind::Forbidden => Self::Denied,
            _ => Self::Internal,
        }
    }
}

impl BucketCounters {
    /// Adds one read or write.
    pub fn add_command(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.commands.add(duration_bucket(nanos), 1, nanos);
    }

    /// Adds reads or writes with the same [`duration_bucket`]: their number, and the sum of their nanoseconds.
    pub fn add_commands(&self, duration_bucket: usize, count: u64, nanos: u64) {
        self.commands.add(duration_bucket, count, nanos);
    }

    /// Counts an error that a client receives.
    pub fn add_error(&self, class: ErrorClass) {
        if let Some(count) = self.errors.get(class as usize) {
            count.fetch_add(1, Relaxed);
        }
    }

    /// Counts keys that the leader of a shard has evicted.
    pub fn add_evicted(&self, keys: u64) {
        self.evicted_keys.fetch_add(keys, Relaxed);
    }

    /// The commands by their duration.
    #[must_use]
    pub fn commands(&self) -> Vec<u64> {
        self.commands.counts()
    }

    /// The label and the number of each class of errors.
    pub fn errors(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ERROR_LABELS.into_iter().zip(self.errors.iter().map(|count| count.load(Relaxed)))
    }

    /// The sum of [`Self::add_evicted`].
    #[must_use]
    pub fn evicted_keys(&self) -> u64 {
        self.evicted_keys.load(Relaxed)
    }

    /// Writes the histogram of the commands.
    ///
    /// # Errors
    /// Those of the encoder.
    pub fn encode_commands(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.commands.encode(encoder)
    }
}

impl CountersByBucket {
    /// The counters of a bucket, which the first call creates.
    #[must_use]
    pub fn of(&self, bucket: BucketId) -> Arc<BucketCounters> {
        let known = self.0.read().get(&bucket).cloned();
        known.unwrap_or_else(|| Arc::clone(self.0.write().entry(bucket).or_default()))
    }

    /// Forgets the counters of deleted buckets.
    pub fn forget(&self, is_deleted: impl Fn(BucketId) -> bool) {
        self.0.write().retain(|bucket, _| !is_deleted(*bucket));
    }
}
