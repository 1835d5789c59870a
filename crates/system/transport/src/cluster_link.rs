//! Links with nodes of other clusters: questions and answers in any order, on the port for peers.
//!
//! A link proves only the id of the node at each end. Its owner decides whether to trust that node, so no rule of this cluster and
//! no message between peers applies to it.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_model::NodeId;

/// The most bytes of a question from a node that is not trusted yet. Other messages may fill a frame.
pub const LINK_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The end of a link that asks. Dropping it closes the link.
pub trait ClusterLink: Send + Sync {
    /// The proven id of the other node.
    fn node(&self) -> NodeId;

    /// Asks a question. The caller sets the time limit. After an error, the question may have arrived.
    fn ask(&self, question: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Notes that the other node has shown its right to the link, so that its answers may contain the largest cell.
    fn trust(&self) {}
}

/// Accepts links from other clusters.
pub trait LinkListener: Send + Sync {
    /// Begins to serve a link from the node with this proven id.
    fn accept(self: Arc<Self>, node: NodeId) -> Arc<dyn LinkSession>;
}

/// The end of a link that answers.
pub trait LinkSession: Send + Sync {
    /// Answers a question.
    fn answer(self: Arc<Self>, question: Bytes) -> BoxFuture<'static, Bytes>;

    /// Whether the other node has shown its right to the link. Until then, it has the limits of time and bytes of any guest.
    fn is_trusted(&self) -> bool;
}
