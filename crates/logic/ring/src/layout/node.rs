//! Members: their identity, addresses and role.

use serde::{Deserialize, Serialize};
use slipring_model::{NodeId, Signature, StorageId, Versions, planted};

/// The addresses of a node, each as `host:port`, and its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// For its peers.
    pub peer: String,
    /// For Redis clients.
    pub redis: String,
    /// For HTTP clients.
    pub http: String,
    /// For Redis Cluster clients. Empty if the node has no such port, or if the entry is from format 0.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub redis_cluster: String,
    /// The name that the operator gave the node. Several nodes may have the same. Empty if it has none, or if an older
    /// release wrote the entry.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
}

/// Whether a member holds a share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It holds its share.
    #[default]
    Active,
    /// It gives its copies away and stays a member.
    Drained,
    /// It gives its copies away and then leaves the cluster.
    Leaving,
    /// Its data is given up: other copies rebuild its share, and then it is removed.
    Lost,
}

impl NodeState {
    /// The state's name in commands and output.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Drained => "drained",
            Self::Leaving => "leaving",
            Self::Lost => "lost",
        }
    }

    /// Whether it remains a member after all moves.
    #[must_use]
    pub fn stays(self) -> bool {
        matches!(self, Self::Active | Self::Drained)
    }
}

/// A member's input to the placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The zone that it is in.
    pub zone: String,
    /// Its weight, relative to the others.
    pub weight: u32,
    /// Whether it holds a share.
    pub state: NodeState,
}

impl Role {
    /// Its weight in the placement; zero if it holds nothing.
    #[must_use]
    pub fn share(&self) -> u32 {
        if self.state == NodeState::Active { self.weight } else { 0 }
    }
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Its data directory.
    pub storage: StorageId,
    /// The incarnation of its latest start.
    pub incarnation: u64,
    /// Drawn at that start.
    pub boot: u64,
    /// Its number in the layout group.
    pub raft_id: u64,
    /// Its addresses.
    pub addresses: Addresses,
    /// Its role in the placement.
    pub role: Role,
    /// The protocol versions that it supported at that start.
    #[serde(default)]
    pub versions: Versions,
    /// The member's signature of that start, over the text of [`start_statement`]. With it any node can prove
    /// to an outdated copy of the member that a later start exists.
    #[serde(default)]
    pub signature: Option<Signature>,
}

/// The statement about a start that a node signs.
#[must_use]
pub fn start_statement(node: NodeId, storage: StorageId, incarnation: u64, boot: u64) -> Vec<u8> {
    let (incarnation, boot) = (incarnation.to_le_bytes(), boot.to_le_bytes());
    [&b"slipring: start of a node\0"[..], &node.0, &storage.0, &incarnation, &boot].concat()
}

impl NodeEntry {
    /// Whether a start of this member used an older copy of its data directory than the registered start.
    #[must_use]
    pub fn is_rolled_back(&self, incarnation: u64, boot: u64) -> bool {
        // Planted bug: a node accepts a data directory that was rolled back.
        is_older((incarnation, boot), (self.incarnation, self.boot)) && !planted("AcceptRollback")
    }
}

/// Whether a start used an older copy of the data directory than another start of the same node. Both are
/// given as incarnation and boot.
#[must_use]
pub fn is_older(start: (u64, u64), other: (u64, u64)) -> bool {
    start.0 < other.0 || start.0 == other.0 && start.1 != other.1
}
