//! Adds the federation to a node.

use std::sync::{Arc, Weak};

use slipring_model::Error;
use slipring_names::acceptor::ACCEPTOR;
use slipring_node::{Builder, Internals, LinkListener, Node, OtherClusters};

use crate::federation::Federation;

/// Adds the service for votes, the links and the background work to a node. They stay idle until the first name or invitation.
#[must_use]
pub fn install(builder: Builder) -> Builder {
    builder.built_in(&ACCEPTOR).on_start(|node| {
        let federation = Federation::new(node);
        Internals::of(node).add_application(&federation);
        Internals::of(node).accept_links(Arc::downgrade(&federation) as Weak<dyn LinkListener>);
        Internals::of(node).connect_clusters(Arc::downgrade(&federation) as Weak<dyn OtherClusters>);
        node.run_worker("federation", federation.keep_up());
    })
}

/// The federation of a node.
///
/// # Errors
/// `Unavailable`: the node has stopped, or was built without [`install`].
pub fn federation_of(node: &Node) -> Result<Arc<Federation>, Error> {
    Internals::of(node)
        .application()
        .ok_or_else(|| Error::unavailable("this node has stopped, or has no federation; nothing was done"))
}
