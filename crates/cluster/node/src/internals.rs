//! The internal handle of a node, for gateways, built-in applications and the simulator.
//!
//! Invariant: no signature of the library mentions [`Internals`], and neither `slipring` nor `slipring_core` exports it.

mod buckets;
mod clients;
mod redis;

use std::any::Any;
use std::sync::Arc;

use futures::future::BoxFuture;
use slipring_ring::reconciler::Wait;
use slipring_wire::OwnLoad;

use crate::node::Node;

/// The insides of a node. This is only a reference, so create it where you need it.
#[derive(Clone, Copy)]
pub struct Internals<'n> {
    pub(crate) node: &'n Node,
}

impl<'n> Internals<'n> {
    /// The handle for this node.
    #[must_use]
    #[inline(always)]
    pub fn of(node: &'n Node) -> Self {
        Self { node }
    }

    /// A handle that keeps `owner` alive, as all its clones do.
    #[must_use]
    pub fn owned_by(self, owner: Arc<dyn Any + Send + Sync>) -> Node {
        Node { running: self.node.running.clone(), _owner: Some(owner) }
    }

    /// Ends the node as a crash would look to its peers: it hands nothing over, and says no goodbye. Needs a runtime.
    pub fn kill(self) {
        let running = self.node.running.clone();
        running.requests.close();
        running.local.peering.transport().shutdown();
        running.local.peering.tasks.finish("the node was killed".to_owned());
        running.stopping.send_replace(true);
        slipring_tasks::spawn(async move {
            let local = &running.local;
            // The callers in this process outlive the node, and only its timers can fail their requests.
            running.finish_requests(local.now().after(2 * local.timeouts.request)).await;
            local.peering.tasks.stop();
            running.shards.stop();
            local.routing.group().shutdown().await;
        });
    }

    /// The requests of the node's clients since its start.
    #[must_use]
    pub fn load(self) -> OwnLoad {
        self.node.running.own_load()
    }

    /// The number of tombstones on the node that wait for the purge.
    #[must_use]
    pub fn tombstones(self) -> u64 {
        self.node.running.repair.purge().waiting()
    }

    /// The obstacles for which the reconciler waits, as this node sees them.
    pub fn waits(self) -> BoxFuture<'n, Vec<Wait>> {
        let running = &self.node.running;
        Box::pin(async move { running.decide(&running.local.view()).await.waits })
    }
}
