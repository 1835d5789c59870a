//! The questions with which operators look at one replica: its copy of a key, and its conflict journal.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, NodeId};

/// Asks for the state of a node's copy of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspect {
    /// The bucket.
    pub bucket: BucketId,
    /// The name of the key's header.
    pub name: Bytes,
}

/// The answer to an [`Inspect`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspected {
    /// The encoded cell, with empty values. `None` if the node has no record.
    pub cell: Option<Bytes>,
    /// The bytes of the value of each sibling.
    pub lengths: Vec<u64>,
    /// The cells with subkeys that have a value.
    pub members: u64,
    /// Those that are removed, expired or cleared.
    pub removed_members: u64,
    /// Whether the key has more cells than were counted.
    pub has_more: bool,
    /// The replicas for which the node keeps a hint of the key.
    pub hints_for: Vec<NodeId>,
}

/// Asks for the newest values of a node's conflict journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListConflicts {
    /// Only those of this bucket.
    pub bucket: Option<BucketId>,
    /// Only those of the key with this header.
    pub header: Option<Bytes>,
    /// Only the one with this id, which then has its whole value.
    pub id: Option<u64>,
    /// Only those with an earlier write, or with the same time and a lower id.
    pub before: Option<(u64, u64)>,
    /// The most values in the answer.
    pub limit: u32,
}

/// A value that has lost. The journal stores this encoding, so fields never change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostValue {
    /// The same on all replicas.
    pub id: u64,
    /// The bucket.
    pub bucket: BucketId,
    /// The name of its record.
    pub name: Bytes,
    /// The value. A list has only its begin.
    pub value: Bytes,
    /// The bytes of the whole value.
    pub length: u64,
    /// The Unix millisecond of its write.
    pub written_ms: u64,
    /// That of its expiry.
    pub expires_at: Option<u64>,
    /// That at which the node has put it into the journal.
    pub kept_ms: u64,
    /// That of the write that has won.
    pub winner_ms: u64,
    /// The kind of that write.
    pub winner: Winner,
}

/// The write against which a value has lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Winner {
    /// Another value.
    #[default]
    Value,
    /// A deletion.
    Deletion,
    /// A value that an operator has restored.
    Restore,
}

/// Asks a replica to write a value of the journal again. The answer counts the values that it has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore(pub LostValue);
