//! Decides whether the addresses of `--node` may belong to several clusters, by the same rule as the other commands.
//!
//! A sidecar that starts during an outage cannot know which cluster it would have chosen without it. So none of several clusters counts
//! as its own, and an address that has never answered counts as another cluster if there is a federation.

use std::collections::BTreeSet;

use slipring_model::ClusterId;

use crate::client::is_advertised;

pub(super) struct Seeds {
    /// The addresses that have never answered, and that no known cluster has advertised.
    unknown: Vec<String>,
    clusters: BTreeSet<ClusterId>,
    /// Whether a node has ever reported another cluster. A node that has just joined may not know them yet.
    is_federated: bool,
}

impl Seeds {
    pub(super) fn new(urls: Vec<String>) -> Self {
        Self { unknown: urls, clusters: BTreeSet::new(), is_federated: false }
    }

    /// Whether [`Self::may_span_clusters`] depends on the federation of the node at `source`.
    pub(super) fn depends_on_federation(&self, source: &str) -> bool {
        !self.is_federated && self.unknown.iter().any(|url| url != source)
    }

    pub(super) fn note_federation(&mut self) {
        self.is_federated = true;
    }

    /// Notes the cluster of the node at `source`, and the HTTP addresses of its members.
    pub(super) fn note_cluster(&mut self, source: &str, cluster: ClusterId, advertised: &[&str]) {
        self.unknown.retain(|url| url != source && !is_advertised(url, advertised));
        self.clusters.insert(cluster);
    }

    pub(super) fn may_span_clusters(&self) -> bool {
        self.clusters.len() > 1 || self.is_federated && !self.unknown.is_empty()
    }
}
