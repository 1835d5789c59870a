//! The counters of a federation, and the refusals on its links.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use slipring_node::Node;

slipring_tasks::incidents! {
    /// A problem with another cluster.
    pub(crate) enum Incident in "federation_incidents", "Problems with other clusters, by reason";
    Away = "away", WARN, "another cluster does not answer";
    Refused = "refused", WARN, "a node of another cluster is refused";
    Invitation = "invitation", WARN, "a cluster may not join the federation";
    BackgroundTask = "chore", INFO, "background work of the federation has failed, and will be repeated";
    Backlog = "backlog", WARN, "questions to a cluster are dropped, because too many wait";
}

type ByLabel = Family<[(&'static str, &'static str); 1], Counter>;

pub(crate) struct Metrics {
    requests: ByLabel,
    differences: ByLabel,
    pub(crate) classic_rounds: Counter,
    pub(crate) finished: Counter,
    pub(crate) caught_up: Counter,
    pub(crate) compared: Counter,
    pub(crate) stored: Gauge,
    pub(crate) clusters: Gauge,
    pub(crate) away: Gauge,
    pub(crate) is_excluded: Gauge,
}

impl Metrics {
    pub(crate) fn register(node: &Node) -> Self {
        node.add_metrics(Incident::register);
        let metrics = Self {
            requests: node.metric("names_requests", "Requests for a unique name, by outcome"),
            differences: node
                .metric("names_differences", "Names in which this cluster differed from another, by kind"),
            classic_rounds: node.metric("names_classic_rounds", "Rounds that needed two round trips"),
            finished: node
                .metric("names_finished", "Reserved names that this node decided for a silent proposer"),
            caught_up: node
                .metric("names_caught_up", "Names that this node fetched because no notice had arrived"),
            compared: node
                .metric("names_compared", "Names that this node compared with another cluster again"),
            stored: node.metric("names_stored", "The unique names that this cluster knows"),
            clusters: node.metric("federation_clusters", "The clusters of the federation, with this one"),
            away: node.metric("federation_clusters_away", "The clusters to which this node has no link"),
            is_excluded: node.metric(
                "federation_excluded",
                "Whether this cluster was removed, or has lost its votes: 0 or 1",
            ),
        };
        // The first case must show as a rise.
        for kind in ["missing", "value"] {
            drop(metrics.differences.get_or_create(&[("kind", kind)]));
        }
        for outcome in ["won", "stored", "reserved", "refused", "unknown"] {
            drop(metrics.requests.get_or_create(&[("outcome", outcome)]));
        }
        metrics
    }

    pub(crate) fn count_request(&self, outcome: &'static str) {
        self.requests.get_or_create(&[("outcome", outcome)]).inc();
    }

    pub(crate) fn count_difference(&self, kind: &'static str) {
        self.differences.get_or_create(&[("kind", kind)]).inc();
    }
}
