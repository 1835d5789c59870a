//! The metrics of peering, for Prometheus.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_model::NodeId;
use slipring_tasks::{LogLimit, warn_limited};

use crate::authority::Refusals;
use crate::clocks::{ClockMetrics, Judgement};
use crate::gossip::{Gossip, GossipMetrics};

/// The metrics of peering.
pub struct PeerMetrics {
    /// Replies that arrived after the end of their request.
    pub replies_late: Counter,
    /// Replies that could not be sent.
    pub replies_dropped: Counter,
    /// How often a peer began to be avoided.
    pub avoided: Counter,
    /// Requests and replies that this node refused.
    pub refusals: Refusals,
    requests_refused: Counter,
    connected: Gauge,
    gossip: GossipMetrics,
    clocks: ClockMetrics,
}

impl PeerMetrics {
    /// Counts and logs a reply that this node has not asked its sender for.
    pub fn note_unasked(&self, from: NodeId) {
        self.refusals.replies.inc();
        warn_limited!(peer = %from.short(), "a reply is dropped, because its sender was not asked or its start is outdated");
    }

    /// Counts and logs a refused request of a peer. It is no warning, because each start and each join has some.
    #[cold]
    pub(crate) fn note_refused(&self, peer: NodeId, reason: &str) {
        static LIMIT: LogLimit = LogLimit::new();
        self.requests_refused.inc();
        if let Some(left_out) = LIMIT.admit() {
            tracing::info!(peer = %peer.short(), ?reason, left_out, "a request of a peer is refused");
        }
    }

    pub(crate) fn register(registry: &mut Registry) -> Self {
        let mut counter = |name: &str, help: &str| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        };
        let avoided =
            counter("peers_avoided", "Times that a peer began to be avoided because it refused or was late");
        let replies_late = counter("replies_late", "Replies after the end of their requests");
        let replies_dropped = counter("replies_dropped", "Replies to peers that were no longer connected");
        let requests_refused =
            counter("peer_requests_refused", "Requests of peers that this node has answered with an error");
        let connected = Gauge::default();
        registry.register("peers_connected", "Peers this node can reach now", connected.clone());
        Self {
            replies_late,
            replies_dropped,
            avoided,
            requests_refused,
            connected,
            refusals: Refusals::register(registry),
            gossip: GossipMetrics::register(registry),
            clocks: ClockMetrics::register(registry),
        }
    }
}

impl PeerMetrics {
    /// Updates the gauges before they are read. `connected` is the number of connected peers.
    pub fn refresh(&self, connected: usize, gossip: &Gossip, clocks: &Judgement) {
        self.connected.set(connected as i64);
        self.gossip.set(&gossip.tally(), gossip.census());
        self.clocks.set(clocks);
    }
}
