//! The figures of each bucket, for the status and for Prometheus.
//!
//! Invariant: each key and each shard counts on one node, so the sum over all nodes is the figure of the cluster. Measuring waits
//! neither for a disk nor for a peer.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use slipring_model::bucket::{Eviction, OnFull, SizeLimit};
use slipring_model::{BucketId, BucketPolicy, NodeId, PartitionId};
use slipring_raft_host::Shards;
use slipring_replica::{BucketView, View};
use slipring_requests::{BucketCounters, LocalNode};
use slipring_wire::{BucketFigures, OwnStatus};

/// From this percentage of its limit on, a bucket that does not evict has an alert. `SlipringBucketNearlyFull` has the same.
const NEARLY_FULL_PERCENT: u64 = 90;

/// How far the logs reach that this node archives.
#[derive(Clone)]
pub struct ArchivedLogs {
    /// The last Unix millisecond that can be restored.
    pub until_ms: u64,
    /// The buckets with such a log.
    pub buckets: BTreeSet<BucketId>,
}

/// The parts of a node that know the figures.
pub(crate) struct Sources<'n> {
    pub(crate) local: &'n LocalNode,
    pub(crate) shards: &'n Shards,
    pub(crate) archived_logs: Option<ArchivedLogs>,
}

/// One bucket, with this node's part of its figures.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) id: BucketId,
    pub(crate) figures: BucketFigures,
    name: String,
    policy: BucketPolicy,
    counters: Arc<BucketCounters>,
}

impl Sources<'_> {
    pub(crate) fn measure(&self) -> Vec<Measured> {
        let view = self.local.view();
        self.local.bucket_counters.forget(|bucket| view.layout.was_deleted(bucket));
        let mut led = self.shards.own();
        led.retain(|shard| shard.leader == Some(self.local.me));
        let is_reachable = |node: &NodeId| *node == self.local.me || self.local.peering.is_reachable(*node);
        let reachable = view.layout.nodes().keys().copied().filter(is_reachable).collect();

        let mut measured = Vec::new();
        for (&id, entry) in view.layout.visible_buckets() {
            let Some(known) = view.bucket(id) else { continue };
            let counters = self.local.bucket_counters.of(id);
            let led_bytes = led.iter().filter(|shard| shard.bucket == id.0).map(|shard| shard.bytes);
            let cache = known.bucket.quorum();
            let commands = Some(counters.commands()).filter(|counts| counts.iter().any(|count| *count > 0));
            let errors = counters.errors().filter(|(_, count)| *count > 0);
            let figures = BucketFigures {
                keys: self.own_keys(&view, known, &reachable),
                bytes: entry.policy.is_strong().then(|| led_bytes.sum()),
                limit_used_bytes: self.shards.limited_bytes(id).or_else(|| cache.cached_bytes()),
                commands: commands.unwrap_or_default(),
                errors: errors.map(|(kind, count)| (kind.to_owned(), count)).collect(),
                evicted_keys: counters.evicted_keys() + cache.evicted(),
                restorable_age_ms: self.restorable_age_ms(&view, id, &entry.policy),
            };
            let name = entry.name.to_string();
            measured.push(Measured { id, figures, name, policy: entry.policy.clone(), counters });
        }
        measured
    }

    /// The keys of the partitions in which this node is the first reachable replica.
    fn own_keys(&self, view: &View, known: &BucketView, reachable: &BTreeSet<NodeId>) -> u64 {
        let mut keys = 0;
        for (partition, place) in (0..view.layout.partition_count()).zip(known.places.iter()) {
            if place.replicas.iter().find(|node| reachable.contains(node)) == Some(&self.local.me) {
                keys += known.bucket.live_roughly(PartitionId(partition), view.bits);
            }
        }
        keys
    }

    fn restorable_age_ms(&self, view: &View, bucket: BucketId, policy: &BucketPolicy) -> Option<u64> {
        // No backup has the keys of a cache, and a log is of no use without a backup.
        let backup = view.layout.backups().last.as_ref().filter(|_| policy.on_full != OnFull::Evict)?;
        let logs = self.archived_logs.as_ref().filter(|logs| logs.buckets.contains(&bucket));
        let last_ms = backup.started_ms.max(logs.map_or(0, |logs| logs.until_ms));
        Some(self.local.peering.time.agreed_ms().saturating_sub(last_ms))
    }
}

/// The figures of a bucket in the whole cluster. `None` if a node that answers lacks its part, as those of release 0.1.4 do.
pub(crate) fn total(bucket: BucketId, reports: &[Option<OwnStatus>]) -> Option<BucketFigures> {
    let mut total = BucketFigures::default();
    for report in reports.iter().flatten() {
        total.add(report.buckets.get(&bucket.0)?);
    }
    Some(total)
}

/// The alert for a bucket that rejects writes at its limit, and has little room left.
pub(crate) fn full_alert(name: &str, limit: SizeLimit, figures: &BucketFigures) -> Option<String> {
    let max_bytes = limit.max_bytes.filter(|_| limit.eviction == Eviction::Never)?;
    let percent = figures.limit_used_bytes?.saturating_mul(100) / max_bytes;
    let sharing = if limit.is_shared_with(limit) { ", with the buckets that share it" } else { "" };
    (percent >= NEARLY_FULL_PERCENT).then(|| {
        format!(
            "bucket \"{name}\" is at {percent} % of its size limit{sharing}; writes to a full bucket get OOM: delete keys, or run \
             `slipring bucket set {name} --set max_bytes=SIZE`"
        )
    })
}

/// Appends the metrics of these buckets in Prometheus' text format, without the mark of its end.
pub(crate) fn write_metrics(buckets: Vec<Measured>, text: &mut String) {
    let mut registry = Registry::with_prefix("slipring");
    registry.register_collector(Box::new(BucketSeries(buckets)));
    encode_registry(text, &registry).expect("writing to a string does not fail");
}

/// The series of one scrape. So a deleted or renamed bucket leaves none behind.
#[derive(Debug)]
struct BucketSeries(Vec<Measured>);

/// A gauge with the label `bucket`.
struct BucketGauge {
    name: &'static str,
    help: &'static str,
    value: fn(&Measured) -> Option<u64>,
}

const GAUGES: [BucketGauge; 6] = [
    BucketGauge {
        name: "bucket_keys",
        help: "Keys of a bucket. Each counts on one node, so add up the nodes.",
        value: |bucket| Some(bucket.figures.keys),
    },
    BucketGauge {
        name: "bucket_bytes",
        help: "Bytes of a strong bucket in the shards that this node leads.",
        value: |bucket| bucket.figures.bytes,
    },
    BucketGauge {
        name: "bucket_limit_bytes",
        help: "The max_bytes of a bucket; 0 without one.",
        value: |bucket| Some(bucket.policy.max_bytes.map_or(0, NonZeroU64::get)),
    },
    BucketGauge {
        name: "bucket_limit_used_bytes",
        help: "Bytes that count against that limit: of all buckets that share it, or of a cache on this node.",
        value: |bucket| Some(bucket.figures.limit_used_bytes.unwrap_or(0)),
    },
    BucketGauge {
        name: "bucket_evicts",
        help: "Whether a bucket evicts keys at its limit: 0 or 1.",
        value: |Measured { policy, .. }| {
            Some((policy.on_full == OnFull::Evict || policy.eviction != Eviction::Never).into())
        },
    },
    BucketGauge {
        name: "bucket_restorable_age_seconds",
        help: "Age of the last restorable moment of a bucket; absent without a backup. Take the minimum of all nodes.",
        value: |bucket| Some(bucket.figures.restorable_age_ms? / 1_000),
    },
];

impl Collector for BucketSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for BucketGauge { name, help, value } in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for bucket in &self.0 {
                if let Some(value) = value(bucket) {
                    let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
                    gauge.encode(family.encode_family(&[("bucket", bucket.name.as_str())])?)?;
                }
            }
        }

        let help = "Keys of a bucket that this node has evicted.";
        let mut family = encoder.encode_descriptor("bucket_evicted_keys", help, None, MetricType::Counter)?;
        for bucket in &self.0 {
            let labels = [("bucket", bucket.name.as_str())];
            ConstCounter::new(bucket.figures.evicted_keys).encode(family.encode_family(&labels)?)?;
        }

        let help = "Errors that clients of this node have received for a bucket, by kind.";
        let mut family = encoder.encode_descriptor("bucket_errors", help, None, MetricType::Counter)?;
        for bucket in &self.0 {
            for (kind, count) in bucket.counters.errors() {
                let labels = [("bucket", bucket.name.as_str()), ("kind", kind)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }

        let name = "bucket_command_duration_seconds";
        let help = "The reads and writes of this node's clients in a bucket, by their duration.";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for bucket in self.0.iter().filter(|bucket| !bucket.figures.commands.is_empty()) {
            bucket.counters.encode_commands(family.encode_family(&[("bucket", bucket.name.as_str())])?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_needs_the_part_of_each_node_that_answers() {
        let report = |keys, restorable_age_ms| {
            let figures = BucketFigures {
                keys,
                bytes: Some(10),
                limit_used_bytes: Some(20),
                commands: vec![1, 2],
                errors: [("oom".to_owned(), 3)].into(),
                evicted_keys: 4,
                restorable_age_ms,
            };
            Some(OwnStatus { buckets: [(7, figures)].into(), ..OwnStatus::default() })
        };
        let expected = BucketFigures {
            keys: 3,
            bytes: Some(20),
            limit_used_bytes: Some(20),
            commands: vec![2, 4],
            errors: [("oom".to_owned(), 6)].into(),
            evicted_keys: 8,
            restorable_age_ms: Some(5),
        };
        assert_eq!(total(BucketId(7), &[report(1, Some(900)), None, report(2, Some(5))]), Some(expected));
        assert_eq!(total(BucketId(7), &[report(1, None), Some(OwnStatus::default())]), None);
    }

    #[test]
    fn alert_comes_before_the_limit_unless_the_bucket_evicts() {
        let alert = |used_bytes, eviction| {
            let limit = SizeLimit { max_bytes: NonZeroU64::new(1_000), eviction, ..SizeLimit::default() };
            let figures = BucketFigures { limit_used_bytes: Some(used_bytes), ..BucketFigures::default() };
            full_alert("jobs", limit, &figures)
        };
        assert!(alert(900, Eviction::Never).is_some_and(|alert| alert.contains("\"jobs\" is at 90 %")));
        assert_eq!((alert(899, Eviction::Never), alert(1_000, Eviction::AllkeysLru)), (None, None));
    }
}
