//! The methods for the program that runs a node: its own metrics, and secrets that change.

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use slipring_peering::{ClusterSecret, Stalls};
use slipring_tasks::WeakOpaque;
use slipring_wire::OwnLoad;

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
        Some(Node { running: self.0.upgrade()? })
    }
}

impl Node {
    /// Adds the metrics of a part outside of the node to [`Node::metrics`]. Each name may be added only once.
    pub fn add_metrics(&self, add: impl FnOnce(&mut Registry)) {
        self.running.added_metrics.add(add);
    }

    /// Seals gossip with another secret. Only for a node that has started with one. Returns `false` if gossip is too busy.
    #[must_use]
    pub fn replace_secret(&self, secret: &ClusterSecret) -> bool {
        self.running.local.peering.gossip.replace_keys(secret.keyring(self.cluster()))
    }
}

/// The memory budget of a node. [`Node::client_memory`] is one of its pools.
#[must_use]
pub fn budget_of(node: &Node) -> &slipring_clients::MemoryBudget {
    &node.running.requests.clients.budget
}

/// The stalls of a node, for the gateways that decide which requests still run after one.
#[must_use]
#[inline]
pub fn stalls_of(node: &Node) -> &Stalls {
    &node.running.local.peering.stalls
}

/// [`Stalls::is_waking`] at this moment.
#[must_use]
#[inline]
pub fn is_waking(node: &Node) -> bool {
    stalls_of(node).is_waking(node.running.local.now())
}

/// The requests of a node's clients since its start.
#[must_use]
pub fn load_of(node: &Node) -> OwnLoad {
    node.running.own_load()
}

/// The number of tombstones on a node that wait for the purge.
#[must_use]
pub fn tombstones_of(node: &Node) -> u64 {
    node.running.repair.purge().waiting()
}

/// The obstacles for which the reconciler waits, as this node sees them.
#[must_use]
#[doc(hidden)]
pub fn waits_of(node: &Node) -> BoxFuture<'_, Vec<slipring_ring::reconciler::Wait>> {
    Box::pin(async { node.running.decide(&node.running.local.view()).await.waits })
}

/// [`Node::status`] as JSON, with the release number of this node and of each member as `version`.
///
/// Only gateways need it. A method of `Node` would be part of the library.
#[must_use]
pub fn status_json(node: &Node) -> BoxFuture<'_, serde_json::Value> {
    Box::pin(async { node.running.versioned_status().await.to_json() })
}
