//! The metrics of repair, for Prometheus.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of repair. Clones share them.
#[derive(Clone)]
pub(crate) struct RepairMetrics {
    pub(crate) healed: Counter,
    pub(crate) rebuilt_tables: Counter,
    pub(crate) damaged: Gauge,
    pub(crate) invalidated: Counter,
    pub(crate) hints_stored: Counter,
    pub(crate) hints_delivered: Counter,
    pub(crate) hints_overflowed: Counter,
    pub(crate) hints_waiting: Gauge,
    pub(crate) stand_in_keys: Gauge,
    pub(crate) handed_off: Counter,
    pub(crate) exchanged: Counter,
    pub(crate) exchanges: Counter,
    pub(crate) exchange_reads: Counter,
    pub(crate) tombstones_waiting: Gauge,
    pub(crate) purged: Counter,
    pub(crate) purge_rounds: Counter,
    pub(crate) purge_waits_for: Family<[(&'static str, String); 1], Gauge>,
    pub(crate) eviction_events_lost: Counter,
    pub(crate) partitions_taken_over: Counter,
    pub(crate) moved_cells: Counter,
    pub(crate) moved_bytes: Counter,
}

impl RepairMetrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let hints_waiting = Gauge::default();
        registry.register("hints_waiting", "Hints kept for absent replicas now", hints_waiting.clone());
        let stand_in_keys = Gauge::default();
        let help = "Keys of sloppy buckets that this node holds for absent replicas now";
        registry.register("stand_in_keys", help, stand_in_keys.clone());
        let damaged = Gauge::default();
        let help = "Damaged records and tables that are known and not repaired yet";
        registry.register("damage_unrepaired", help, damaged.clone());
        let (tombstones_waiting, purge_waits_for) = (Gauge::default(), Family::default());
        let help = "Records of deleted keys, removed members and expired values that wait for the purge";
        registry.register("tombstones_waiting", help, tombstones_waiting.clone());
        let help = "1 for each member that holds up the purge, on the leader of the layout group";
        registry.register("purge_waits_for", help, purge_waits_for.clone());
        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        Self {
            healed: counter("healed_records", "Damaged records replaced from other replicas"),
            rebuilt_tables: counter(
                "rebuilt_tables",
                "Damaged tables written again with the records of other replicas",
            ),
            damaged,
            invalidated: counter(
                "invalidated_keys",
                "Keys removed from caches because they may have been replaced",
            ),
            hints_stored: counter("hints_stored", "Hints kept for absent replicas"),
            hints_delivered: counter("hints_delivered", "Hints removed because their replica holds the cell"),
            hints_overflowed: counter("hints_overflowed", "Hints without room, left to the exchange"),
            hints_waiting,
            stand_in_keys,
            handed_off: counter(
                "handed_off_keys",
                "Keys that this node has passed to their replicas as a stand-in",
            ),
            exchanged: counter("exchanged_keys", "Keys that exchanges found to differ"),
            exchanges: counter(
                "exchanges",
                "Comparisons of a bucket with a peer that this node has begun and finished",
            ),
            exchange_reads: counter(
                "exchange_reads",
                "Records that this node has read in exchanges that it has begun",
            ),
            tombstones_waiting,
            purged: counter(
                "tombstones_purged",
                "Records removed because every replica had their deletion or expiry",
            ),
            purge_rounds: counter("purge_rounds", "Rounds of the purge that this node has led"),
            purge_waits_for,
            eviction_events_lost: counter(
                "eviction_events_lost",
                "Evicted keys without an event, because too many waited",
            ),
            partitions_taken_over: counter(
                "partitions_taken_over",
                "Partitions that this node has taken over",
            ),
            moved_cells: counter("moved_cells", "Cells fetched for partitions that move here"),
            moved_bytes: counter("moved_bytes", "Bytes of those cells and their keys"),
        }
    }
}
