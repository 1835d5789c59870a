//! The metrics of global buckets.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_wire::OwnLag;

type Labels = [(&'static str, String); 2];

#[derive(Default)]
pub(super) struct Metrics {
    pub(super) sent: Counter,
    pub(super) exchanged: Counter,
    pub(super) overflowed: Counter,
    pub(super) refused: Counter,
    pub(super) rounds: Counter,
    pub(super) expiry_waits: Family<[(&'static str, String); 1], Gauge>,
    pub(super) stale: Family<[(&'static str, String); 1], Gauge>,
    seconds: Family<Labels, Gauge<f64, AtomicU64>>,
    keys: Family<Labels, Gauge>,
    problems: Family<Labels, Gauge>,
    purge_waits: Family<Labels, Gauge>,
}

impl Metrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        for (name, help, counter) in [
            (
                "global_sent",
                "Records that this node has sent to other clusters after its writes",
                &metrics.sent,
            ),
            (
                "global_exchanged",
                "Records that comparisons with other clusters found to differ",
                &metrics.exchanged,
            ),
            (
                "global_overflowed",
                "Writes without room in the queue for a cluster, left to a comparison",
                &metrics.overflowed,
            ),
            (
                "global_refused",
                "Questions of other clusters about global buckets that this node has refused",
                &metrics.refused,
            ),
            (
                "global_purge_rounds",
                "Rounds of the purge over all clusters that this node has led",
                &metrics.rounds,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        let help = "The age of this node's oldest write that another cluster may lack";
        registry.register("global_lag_seconds", help, metrics.seconds.clone());
        registry.register(
            "global_lag_keys",
            "The records of this node that another cluster may lack",
            metrics.keys.clone(),
        );
        let help = "Whether a problem keeps the records of a bucket from another cluster: 0 or 1";
        registry.register("global_blocked", help, metrics.problems.clone());
        let help = "Whether another cluster holds up the purge of a bucket, on the node that leads its rounds: 0 or 1";
        registry.register("global_purge_waits_for", help, metrics.purge_waits.clone());
        let help =
            "The time for which the oldest expired value of a global bucket has kept its space on this node";
        registry.register("global_expiry_wait_seconds", help, metrics.expiry_waits.clone());
        let help = "Whether a global bucket misses the writes and deletions of the other clusters: 0 or 1";
        registry.register("global_stale", help, metrics.stale.clone());
        metrics
    }

    pub(super) fn refresh(&self, clusters: impl Iterator<Item = (String, Vec<OwnLag>)>) {
        self.seconds.clear();
        self.keys.clear();
        self.problems.clear();
        self.purge_waits.clear();
        for (title, lags) in clusters {
            // The encoder writes labels as they are.
            let cluster = title.replace('\\', "\\\\").replace('"', "\\\"");
            for lag in lags {
                let labels = [("bucket", lag.bucket), ("cluster", cluster.clone())];
                self.seconds.get_or_create(&labels).set(lag.lag_ms as f64 / 1_000.0);
                self.keys.get_or_create(&labels).set(lag.keys as i64);
                self.problems.get_or_create(&labels).set(lag.problem.is_some().into());
                self.purge_waits.get_or_create(&labels).set(lag.holds_up_purge.into());
            }
        }
    }
}
