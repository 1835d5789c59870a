//! The methods for the program that runs a node: its own metrics, and secrets that change.

use prometheus_client::registry::{Metric, Registry};
use slipring_peering::ClusterSecret;
use slipring_tasks::WeakOpaque;

use crate::node::Node;
use crate::running::Running;

/// A handle that does not keep its node alive, for the services and requests that the node itself holds.
#[derive(Clone)]
pub struct WeakNode(WeakOpaque<Running>);

impl WeakNode {
    /// A handle for this node.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        Self(WeakOpaque::of(&node.running))
    }

    /// `None` once the node is gone.
    #[must_use]
    pub fn upgrade(&self) -> Option<Node> {
        Some(Node { running: self.0.upgrade()?, _owner: None })
    }
}

impl Node {
    /// Adds the metrics of a part outside of the node to [`Node::metrics`]. Each name may be added only once.
    pub fn add_metrics(&self, add: impl FnOnce(&mut Registry)) {
        self.running.added_metrics.add(add);
    }

    /// A metric of your program. The first call adds it to [`Self::metrics`], as `slipring_NAME`.
    ///
    /// # Panics
    /// If an earlier call has given the name another type.
    #[must_use]
    pub fn metric<M: Metric + Clone + Default>(&self, name: &'static str, help: &str) -> M {
        self.running.added_metrics.get(name, help)
    }

    /// Seals gossip with another secret. Only for a node that has started with one. Returns `false` if gossip is too busy.
    #[must_use]
    pub fn replace_secret(&self, secret: &ClusterSecret) -> bool {
        self.running.local.peering.gossip.replace_keys(secret.keyring(self.cluster()))
    }
}
