//! Lets an application choose the cluster of a node, by asking nodes of other clusters before this node enters one.

use std::sync::Arc;

use futures::future::BoxFuture;
use slipring_bootstrap::StartError;
use slipring_discovery::{Discovery, StaticSeeds};
use slipring_model::NodeId;
use slipring_storage::MetaStore;
use slipring_transport::Transport;

/// Returns the members to join. Without any, a new node founds a cluster.
pub(crate) type Guide =
    Box<dyn FnOnce(StartingNode) -> BoxFuture<'static, Result<StaticSeeds, StartError>> + Send>;

/// A node whose transport runs, and that has not entered its cluster yet.
#[non_exhaustive]
pub struct StartingNode {
    /// Its id.
    pub id: NodeId,
    /// Whether its data directory belongs to a cluster already.
    pub is_member: bool,
    /// Whether the program has called [`Builder::found`](crate::Builder::found).
    pub is_founder: bool,
    /// Whether the program has called [`Builder::expect`](crate::Builder::expect).
    pub expects_others: bool,
    /// The sources of [`Builder::join`](crate::Builder::join).
    pub sources: Arc<dyn Discovery>,
    /// The store for facts that must outlast a restart.
    pub meta: MetaStore,
    /// Opens links to other nodes.
    pub transport: Arc<dyn Transport>,
}
