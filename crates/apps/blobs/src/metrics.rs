//! The counters of blobs, and their problems.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use slipring_node::Node;

slipring_tasks::incidents! {
    /// A problem with blobs.
    pub(crate) enum Incident in "blob_incidents", "Problems with blobs, by reason";
    Damaged = "damaged", WARN, "a shard of a blob is missing or damaged, and will be rebuilt";
    Unreadable = "unreadable", ERROR, "too few shards of a blob can be read";
    Refused = "refused", WARN, "a node does not take a shard of a blob";
    Disk = "disk", ERROR, "the disk has failed an access to a shard of a blob";
    Unusable = "unusable", ERROR, "this node takes no shards of blobs";
    Emptied = "emptied", WARN, "the disk of the shards is empty, and will be filled again";
    Abandoned = "abandoned", INFO, "an upload is abandoned";
    Backlog = "backlog", WARN, "a failed upload keeps its space until it has been idle for ten minutes";
    BackgroundTask = "chore", INFO, "background work on blobs has failed, and will be repeated";
}

pub(crate) struct Metrics {
    pub(crate) written_bytes: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) expired: Counter,
    pub(crate) rebuilt: Counter,
    pub(crate) removed: Counter,
    pub(crate) scrubbed_bytes: Counter,
    pub(crate) audits: Family<[(&'static str, &'static str); 1], Counter>,
    pub(crate) held_bytes: Gauge,
    pub(crate) degraded: Gauge,
    pub(crate) unreadable: Gauge,
    pub(crate) moving: Gauge,
    pub(crate) has_disk_fault: Gauge,
    pub(crate) is_distrusted: Gauge,
}

impl Metrics {
    pub(crate) fn register(node: &Node) -> Self {
        node.add_metrics(Incident::register);
        let metrics = Self {
            written_bytes: node.metric("blob_written_bytes", "Bytes of blobs that clients sent to this node"),
            read_bytes: node.metric("blob_read_bytes", "Bytes of blobs that clients read through this node"),
            expired: node.metric("blob_expired", "Blobs that this node deleted by lifecycle rules"),
            rebuilt: node.metric("blob_shards_rebuilt", "Shards that this node rebuilt or moved"),
            removed: node.metric("blob_shards_removed", "Shards that this node removed from its disk"),
            scrubbed_bytes: node
                .metric("blob_scrubbed_bytes", "Bytes of its own shards that this node checked"),
            audits: node.metric("blob_audits", "Audits of shards by this node, by result"),
            held_bytes: node.metric("blob_held_bytes", "Bytes of the shards on this node"),
            degraded: node.metric(
                "blob_extents_degraded",
                "Extents that lack a shard, in buckets that this node leads",
            ),
            unreadable: node.metric(
                "blob_extents_unreadable",
                "Extents with too few shards, in buckets that this node leads",
            ),
            moving: node.metric(
                "blob_extents_moving",
                "Extents that wait for new shards, in buckets that this node leads",
            ),
            has_disk_fault: node.metric(
                "blob_disk_fault",
                "Whether the disk of this node's shards is absent or unwritable: 0 or 1",
            ),
            is_distrusted: node.metric(
                "blob_distrusted",
                "Whether this node ranks last for new shards because of its reputation: 0 or 1",
            ),
        };
        // The first case must show as a rise.
        for result in ["passed", "failed", "absent"] {
            drop(metrics.audits.get_or_create(&[("result", result)]));
        }
        metrics
    }
}
