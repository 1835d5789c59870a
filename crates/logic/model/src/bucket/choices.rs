//! The values that the settings of a bucket can take.

use serde::{Deserialize, Serialize};

/// The kind of a bucket: how its replicas commit a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replication {
    /// A quorum bucket. Any replica coordinates a request.
    Quorum {
        /// The answers that a read waits for; a majority when absent.
        read_acks: Option<u8>,
        /// The acknowledgements that a write waits for; a majority when absent.
        write_acks: Option<u8>,
    },
    /// A strong bucket. Requests are linearizable.
    Raft {
        /// The number of Raft groups. A transaction within one shard is faster than one across shards.
        shards: u8,
    },
}

/// The replication factor of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaCount {
    /// 1 to 7 copies. A smaller cluster stores one on each node.
    Fixed(u8),
    /// One copy on each node.
    AllNodes,
}

/// How a read resolves concurrent writes to one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OnConflict {
    /// The last write wins, by hybrid logical clock.
    #[default]
    Latest,
    /// The client receives all siblings.
    Siblings,
    /// The service merges the siblings. If it has no result, the last write wins.
    Merge,
}

/// The clusters that store a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum BucketScope {
    /// This cluster only.
    #[default]
    Local,
    /// All clusters of the federation. Each reads and writes its own copies, and all converge.
    Global,
}

/// The nodes that count toward a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum QuorumMode {
    /// Only the replicas of the key.
    #[default]
    Strict,
    /// Other nodes stand in for absent replicas. A read may miss their writes until the handoff.
    Sloppy,
}

/// How the leader of a shard confirms that a read is current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReadMode {
    /// It asks a majority, which takes a round trip and depends on no clock.
    #[default]
    Quorum,
    /// It answers at once while it holds a lease. The rates of the nodes' clocks must differ by less than a tenth.
    Lease,
}

/// Where a bucket keeps its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// On disk; survives restarts.
    #[default]
    Disk,
    /// In memory. A node loses these records when it restarts, and its peers fill it again.
    Memory,
}

/// The durability that one replica's acknowledgement promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// In memory only.
    None,
    /// Handed to the operating system: survives the death of the process, not the loss of power.
    #[default]
    Buffered,
    /// Forced to the disk: survives the loss of power.
    Fsync,
}

/// The behaviour of a bucket in memory when its memory is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnFull {
    /// The node refuses writes that need more memory.
    #[default]
    Refuse,
    /// The node removes the keys that were used least.
    Evict,
}
