//! The durations of clients' requests: one histogram for each gateway and operation.
//!
//! A gateway adds requests with similar durations together. That takes two additions, without a lock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};

/// The number of buckets of a histogram.
pub const DURATION_BUCKETS: usize = 25;

/// The protocol of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gateway {
    /// A command on a Redis port.
    Redis,
    /// A request to an HTTP route.
    Http,
    /// A call of a gRPC method.
    Grpc,
}

/// The group of a request in the statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestGroup {
    /// It only reads.
    Read,
    /// It may change data.
    Write,
    /// It uses no data, such as a message to a channel.
    Other,
}

const GATEWAYS: [(Gateway, &str); 3] =
    [(Gateway::Redis, "redis"), (Gateway::Http, "http"), (Gateway::Grpc, "grpc")];
const GROUPS: [(RequestGroup, &str); 3] =
    [(RequestGroup::Read, "read"), (RequestGroup::Write, "write"), (RequestGroup::Other, "other")];

/// The histograms of one node. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Durations(Arc<[[Histogram; GROUPS.len()]; GATEWAYS.len()]>);

/// Requests by their duration.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    nanos: AtomicU64,
    buckets: [AtomicU64; DURATION_BUCKETS],
}

/// The bucket for a duration in nanoseconds. Bucket `n` has the durations up to 2^n microseconds, and the last one all
/// that are longer.
#[must_use]
pub fn duration_bucket(nanos: u64) -> usize {
    let micros = nanos.div_ceil(1000).max(1);
    let power = u64::BITS - (micros - 1).leading_zeros();
    (power as usize).min(DURATION_BUCKETS - 1)
}

impl Durations {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let durations = Self::default();
        let help = "The time from the arrival of a request until its response begins";
        registry.register_with_unit("request_duration", help, Unit::Seconds, durations.clone());
        durations
    }

    /// The requests of a group in each bucket, over all gateways.
    pub(crate) fn counts(&self, group: RequestGroup) -> Vec<u64> {
        let count = |bucket: usize| {
            let counters = self.0.iter().filter_map(|groups| groups.get(group as usize)?.buckets.get(bucket));
            counters.map(|counter| counter.load(Relaxed)).sum()
        };
        (0..DURATION_BUCKETS).map(count).collect()
    }

    /// Adds one request.
    pub fn add(&self, of: (Gateway, RequestGroup), took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.add_many(of, duration_bucket(nanos), (1, nanos));
    }

    /// Adds requests with durations of one bucket: their number and the sum of their nanoseconds.
    pub fn add_many(
        &self,
        (gateway, group): (Gateway, RequestGroup),
        bucket: usize,
        (count, nanos): (u64, u64),
    ) {
        let histogram = self.0.get(gateway as usize).and_then(|groups| groups.get(group as usize));
        if let Some(histogram) = histogram {
            histogram.add(bucket, count, nanos);
        }
    }
}

impl Histogram {
    pub(super) fn add(&self, bucket: usize, count: u64, nanos: u64) {
        self.nanos.fetch_add(nanos, Relaxed);
        if let Some(bucket) = self.buckets.get(bucket) {
            bucket.fetch_add(count, Relaxed);
        }
    }

    pub(super) fn counts(&self) -> Vec<u64> {
        self.buckets.iter().map(|count| count.load(Relaxed)).collect()
    }

    pub(super) fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let count = |(power, count): (usize, &AtomicU64)| {
            let limit =
                if power + 1 == DURATION_BUCKETS { f64::INFINITY } else { (1_u64 << power) as f64 / 1e6 };
            (limit, count.load(Relaxed))
        };
        let buckets: Vec<_> = self.buckets.iter().enumerate().map(count).collect();
        let seconds = Duration::from_nanos(self.nanos.load(Relaxed)).as_secs_f64();
        let total = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(seconds, total, &buckets, None)
    }
}

impl EncodeMetric for Durations {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for ((_, gateway), groups) in GATEWAYS.iter().zip(self.0.iter()) {
            for ((_, group), histogram) in GROUPS.iter().zip(groups) {
                let labels = [("gateway", *gateway), ("operation", *group)];
                histogram.encode(encoder.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn bucket_rounds_up_to_powers_of_two() {
        for (nanos, power) in
            [(0, 0), (1, 0), (1_000, 0), (1_001, 1), (2_000, 1), (2_001, 2), (4_000, 2), (4_001, 3)]
        {
            assert_eq!(duration_bucket(nanos), power, "{nanos}");
        }
        assert_eq!(duration_bucket(u64::MAX), DURATION_BUCKETS - 1);
    }

    #[test]
    fn each_gateway_and_operation_has_its_own_histogram() {
        for (at, (gateway, _)) in GATEWAYS.iter().enumerate() {
            assert_eq!(*gateway as usize, at, "the names are in the order of the variants");
        }
        assert!(GROUPS.iter().enumerate().all(|(at, (group, _))| *group as usize == at));
        let mut registry = Registry::default();
        let durations = Durations::register(&mut registry);
        let reads = (Gateway::Redis, RequestGroup::Read);
        durations.add_many(reads, duration_bucket(3_000), (5, 15_000));
        durations.add(reads, Duration::from_secs(100));
        durations.add((Gateway::Http, RequestGroup::Write), Duration::from_micros(1));
        let mut text = String::new();
        encode(&mut text, &registry).expect("text");
        let value = |name: &str, labels: &str| {
            let line = format!("request_duration_seconds_{name}{{{labels}}} ");
            text.lines().find_map(|text| text.strip_prefix(&line)).expect(&line).to_owned()
        };
        let labels = "gateway=\"redis\",operation=\"read\"";
        assert_eq!((value("count", labels), value("sum", labels)), ("6".into(), "100.000015".into()));
        let upto = |limit: &str| value("bucket", &format!("le=\"{limit}\",{labels}"));
        assert_eq!((upto("0.000002"), upto("0.000004"), upto("+Inf")), ("0".into(), "5".into(), "6".into()));
        assert_eq!(value("count", "gateway=\"http\",operation=\"write\""), "1");
        assert_eq!(value("count", "gateway=\"grpc\",operation=\"read\""), "0");
    }
}
