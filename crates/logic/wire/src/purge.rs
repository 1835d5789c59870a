//! The questions with which the leader of the layout group prepares a round of the purge.

use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, NodeId, Timestamp};

/// Asks for the state of all buckets with a purge. Only a node with exactly this layout answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The layout.
    pub epoch: u64,
    /// Stamps after this one come from a wrong clock.
    pub plausible: Timestamp,
    /// Whether the node first forces its writes to disk.
    pub syncs: bool,
}

/// The answer to a [`Survey`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stocks {
    /// The node treats values as gone for good if they expired by this Unix millisecond.
    pub expired_ms: Option<u64>,
    /// Its buckets.
    pub buckets: Vec<(BucketId, Stock)>,
}

/// One bucket on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stock {
    /// Whether a round would let the node remove something.
    pub wants_round: bool,
    /// The latest stamp.
    pub latest: Timestamp,
    /// The partitions with a stamp that is not plausible.
    pub ahead: Vec<u16>,
    /// Changes whenever the node finds damage or doubts its records. `None` while damage is not repaired, and while the
    /// node holds writes as a stand-in.
    pub troubles: Option<u64>,
}

/// Asks a node to compare its partitions of a global bucket with other clusters. The answer counts those with which that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareClusters {
    /// The layout.
    pub epoch: u64,
    /// The bucket.
    pub bucket: BucketId,
    /// The numbers of the clusters.
    pub clusters: Vec<u32>,
}

/// Asks a node to remove its dead cells, and to exchange a bucket with some peers. The answer names those that it has finished with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirm {
    /// The layout.
    pub epoch: u64,
    /// The bucket.
    pub bucket: BucketId,
    /// The peers.
    pub peers: Vec<NodeId>,
}
