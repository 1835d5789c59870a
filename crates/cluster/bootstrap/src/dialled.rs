//! Checks nodes that dial this node's address, because they may belong to a rival cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slipring_model::{ClusterId, Moment, NodeId};
use slipring_wire::Hello;

use crate::bootstrap::{Bootstrap, Protection};
use crate::introduction::Unmet;
use crate::rival::Rival;

/// The time after its start for which a node alone in its cluster still watches for rivals.
const WATCHED_FOR: Duration = Duration::from_secs(60);

impl Bootstrap {
    /// Notes that a node has dialled this node's address. Members dial the addresses in their layout.
    ///
    /// Any stranger can found a cluster and dial. So if this node has a token, only a dial from a node with a certificate of
    /// the same authority counts. Without a token, this node cannot tell the two apart, and the dial counts.
    pub fn was_dialled(self: &Arc<Self>, by: &Hello, is_trusted: bool) {
        let Some(cluster) = by.cluster.filter(|cluster| self.may_be_rival(*cluster)) else { return };
        if by.node == self.peering.own.id {
            return;
        }
        if self.wanted.protection == Protection::WithToken && !is_trusted {
            return self.rivals.warn_of_stranger(&by.peer_address, cluster);
        }
        if !self.rivals.begin() {
            return;
        }
        let (bootstrap, node, address) = (Arc::clone(self), by.node, by.peer_address.clone());
        self.peering.tasks.spawn("rival", async move {
            let is_rival = bootstrap.is_member_there(&address, node, cluster).await;
            let own_address = bootstrap.peering.own.addresses.peer.clone();
            let rival = is_rival.then_some(Rival { own_address, address, cluster });
            bootstrap.rivals.end(rival);
            bootstrap.report_rival();
        });
    }

    fn may_be_rival(&self, cluster: ClusterId) -> bool {
        self.rivals.is_watched.load(Ordering::Acquire)
            && self.introductions.cluster() != Some(cluster)
            && self.peering.now().since(Moment::default()) < WATCHED_FOR
            && self.peering.layout().is_none_or(|layout| layout.nodes().len() == 1)
    }

    /// Whether a member of `cluster` answers at its address. A refusal counts as an answer, because the member trusts
    /// another authority.
    async fn is_member_there(&self, address: &str, node: NodeId, cluster: ClusterId) -> bool {
        match self.introductions.introduce(address).await {
            Ok(told) => (told.standing.node, told.standing.cluster) == (node, Some(cluster)),
            Err(Unmet::Refused(_)) => true,
            Err(Unmet::Silent(_)) => false,
        }
    }
}
