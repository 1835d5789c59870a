//! The federation as one node sees it.

use std::sync::{Arc, OnceLock, Weak};

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use slipring_discovery::Discovery;
use slipring_model::{ClusterId, Error, ErrorKind};
use slipring_node::Node;
use slipring_node::security::Secret;
use tokio::sync::{Semaphore, oneshot};

use crate::limits::REQUESTS_MAX;
use crate::metrics::Metrics;
use crate::proposals::Proposals;
use crate::remote::Remotes;
use crate::store::Store;
use crate::vote_queues::VoteQueues;

/// The federation of a node's cluster. A cluster that has joined no other is a federation of one.
pub struct Federation {
    pub(crate) store: Arc<Store>,
    pub(crate) proposals: Proposals,
    pub(crate) witness: OnceLock<Weak<dyn Witness>>,
    /// The secret of nodes whose clusters form by themselves. Set once this node can place them.
    pub(crate) shared_secret: OnceLock<Secret>,
    places: Arc<Semaphore>,
}

/// Signs the checkpoints of the audit logs of other clusters.
pub trait Witness: Send + Sync {
    /// Answers a question of a cluster that has proven to be a member.
    fn cosign(self: Arc<Self>, cluster: ClusterId, question: String) -> BoxFuture<'static, String>;
}

impl Federation {
    pub(crate) fn new(node: &Node) -> Arc<Self> {
        let store = Arc::new(Store::new(node.clone()));
        let remotes = Remotes::new(Arc::clone(&store));
        let vote_queues = VoteQueues::new(Arc::clone(&store), Arc::clone(&remotes));
        let proposals =
            Proposals { store: Arc::clone(&store), remotes, vote_queues, metrics: Metrics::register(node) };
        Arc::new(Self {
            store,
            proposals,
            witness: OnceLock::new(),
            shared_secret: OnceLock::new(),
            places: Arc::new(Semaphore::new(REQUESTS_MAX)),
        })
    }

    /// Looks in `source` for a cluster that does not answer at its known addresses. The caller announces this node there.
    ///
    /// The source only suggests addresses. It admits no cluster, and each node must prove its cluster.
    pub fn set_rendezvous(&self, source: impl Discovery) {
        *self.store.rendezvous.lock() = Some(Arc::new(source));
    }

    pub(crate) fn node(&self) -> &Node {
        &self.store.node
    }

    /// Starts the work for a client as the node's own. So it may use keys that the client may not, and it ends also if the client has
    /// gone. The caller must have checked the client's rights.
    pub(crate) fn detach<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> F,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            let message = "this node has too many requests for names; nothing was done: try again later";
            return ready(Err(Error::new(ErrorKind::Overloaded, message))).boxed();
        };
        let ((reply, answer), work) = (oneshot::channel(), work(Arc::clone(self)));
        self.node().spawn("request of the federation", async move {
            // A client that is gone needs no answer.
            drop(reply.send(work.await));
            drop(place);
        });
        let stopped =
            || Error::new(ErrorKind::OutcomeUnknown, "the node stopped before the request was answered");
        answer.map(move |answer| answer.unwrap_or_else(|_| Err(stopped()))).boxed()
    }
}

impl std::fmt::Debug for Federation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Federation").finish_non_exhaustive()
    }
}
