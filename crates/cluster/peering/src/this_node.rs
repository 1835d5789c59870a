//! This node, as it presents itself to peers: its id, its data directory, its start and its addresses.

use std::sync::Arc;

use slipring_model::{ClusterId, NodeId, Signature, StorageId, Versions};
use slipring_ring::{Addresses, Layout, start_statement};
use slipring_transport::NodeKey;
use slipring_wire::Hello;

use crate::clock::Entropy;
use crate::trust::NodeTrust;

/// The identity of this node in one start.
#[derive(Clone, Debug)]
pub struct ThisNode {
    /// Its id.
    pub id: NodeId,
    /// The key that proves the id.
    pub key: Arc<NodeKey>,
    /// Its certificate, and its rules for those of other nodes.
    pub trust: Arc<NodeTrust>,
    /// Its data directory.
    pub storage: StorageId,
    /// The number of its starts.
    pub incarnation: u64,
    /// A random number, drawn at each start. A second start with the same incarnation began from a copy of the
    /// directory.
    pub boot: u64,
    /// The addresses at which others reach it.
    pub addresses: Addresses,
    /// The protocol versions that it supports.
    pub versions: Versions,
    /// Whether its operator has asked to hold the upgrade.
    pub holds_upgrade: bool,
    /// The source of the secrets that it creates.
    pub entropy: Arc<Entropy>,
}

impl ThisNode {
    /// The greeting of a node that belongs to `cluster`, or to no cluster.
    #[must_use]
    pub fn hello(&self, cluster: Option<ClusterId>) -> Hello {
        Hello {
            versions: self.versions,
            cluster,
            node: self.id,
            storage: self.storage,
            incarnation: self.incarnation,
            boot: self.boot,
            peer_address: self.addresses.peer.clone(),
            is_question: false,
            redis_cluster_address: self.addresses.redis_cluster.clone(),
        }
    }

    /// The versions that it registers in the layout. A hold outlasts the restarts of the nodes that have asked for it.
    #[must_use]
    pub fn registered_versions(&self, layout: Option<&Layout>) -> Versions {
        let holds = self.holds_upgrade || layout.is_some_and(Layout::is_upgrade_held);
        if holds { self.versions.held() } else { self.versions }
    }

    /// Signs this start with the node's key.
    #[must_use]
    pub fn sign_start(&self) -> Option<Signature> {
        let statement = start_statement(self.id, self.storage, self.incarnation, self.boot);
        Signature::from_slice(&self.key.sign(&statement))
    }
}
