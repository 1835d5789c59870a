//! Batches in flight. Each has one entry, one state machine and one deadline.

pub(crate) mod table;

use bytes::Bytes;
use slipring_clients::Held;
use slipring_model::{BucketId, Dot, Moment, NodeId, planted};
use slipring_replication::{ReadCoordinator, WriteCoordinator};
use slipring_wire::{Packed, Request};
use smallvec::SmallVec;

use crate::batch::Batch;
use crate::tenures::BatchTenures;

/// A short list of nodes.
pub(crate) type Nodes = SmallVec<NodeId, 3>;

/// The digest of a cell. `None` if the replica has never seen the key.
pub(crate) type CellDigest = Option<u64>;

pub(crate) enum Entry {
    Read(Box<ReadEntry>),
    Write(Box<WriteEntry>),
    Forward(Box<Forward>),
    /// A write that waits until this node has the tenure of its partition.
    Parked(Box<Batch>),
}

/// Requests that wait for a read quorum.
pub(crate) struct ReadEntry {
    pub(crate) machine: ReadCoordinator,
    pub(crate) batch: Batch,
    /// The layout epoch of the read.
    pub(crate) epoch: u64,
    /// Asks a replica for its digests.
    pub(crate) question: Request,
    pub(crate) asked: Nodes,
    /// For a shared batch of changes: the digests of this node at the start, unless it could not compute one.
    pub(crate) own_digests: Vec<Option<CellDigest>>,
    /// Whether a replica was too busy for its part.
    pub(crate) is_overloaded: bool,
    /// Memory for a large cell that was read.
    pub(crate) _held: Option<Held>,
}

/// Writes that are applied on this node and are on their way to the other replicas.
pub(crate) struct WriteEntry {
    pub(crate) machine: WriteCoordinator,
    pub(crate) asked: Nodes,
    pub(crate) bucket: BucketId,
    pub(crate) cells: WrittenCells,
    /// The acknowledgements that the request itself asks for.
    pub(crate) write_acks: Option<u8>,
    pub(crate) deadline: Moment,
    /// The epoch of the layout that defines the quorums of the machine.
    pub(crate) epoch: u64,
    /// Taken when the clients get their answers.
    pub(crate) batch: Option<Batch>,
    /// They make the next coordinator wait until the last replica has answered.
    pub(crate) tenures: BatchTenures,
}

/// The cells that the replicas must store.
pub(crate) enum WrittenCells {
    One(WrittenCell),
    Many {
        cells: Packed<2>,
        /// In the order of the cells.
        rows: Vec<Row>,
        /// Whether this node's disk has not synced the writes yet, and has to.
        waits_for_sync: bool,
    },
    /// Each row has moved to an entry of its own. This entry only passes on the replies to their shared message.
    Split(Vec<SplitRow>),
}

#[derive(Clone)]
pub(crate) struct WrittenCell {
    pub(crate) key: Bytes,
    pub(crate) cell: Bytes,
    pub(crate) overwrite: Option<Overwrite>,
}

pub(crate) struct Row {
    /// The index of the write in its batch.
    pub(crate) index: usize,
    pub(crate) overwrite: Option<Overwrite>,
}

#[derive(Clone, Copy)]
pub(crate) struct SplitRow {
    pub(crate) id: u64,
    pub(crate) is_overwrite: bool,
}

/// A write that must win over every value acknowledged before it. It reads nothing, so it may run more than once.
#[derive(Clone, Copy)]
pub(crate) struct Overwrite {
    /// The dot of its last run.
    pub(crate) dot: Dot,
    /// The number of runs so far.
    pub(crate) runs: u8,
}

/// Requests that another node coordinates.
pub(crate) struct Forward {
    pub(crate) batch: Batch,
    pub(crate) to: NodeId,
    /// The nodes that were asked to coordinate so far. `to` is the last one.
    pub(crate) tried: Nodes,
}

impl Entry {
    /// Returns the peer that a reply counts for, if this node asked that peer.
    pub(crate) fn asked(&self, from: NodeId) -> Option<NodeId> {
        let asked = match self {
            Self::Read(read) => read.asked.as_slice(),
            Self::Write(write) => write.asked.as_slice(),
            Self::Forward(forward) => std::slice::from_ref(&forward.to),
            Self::Parked(_) => &[],
        };
        // Planted bug: a reply from any node counts as the reply of the replica that was asked.
        let trusted = if planted("TrustUnaskedReply") { asked.first() } else { None };
        asked.iter().find(|node| **node == from).or(trusted).copied()
    }
}

/// Adds the peers that a list lacks.
pub(crate) fn add_missing(nodes: &mut Nodes, peers: impl Iterator<Item = NodeId>) {
    for peer in peers {
        if !nodes.contains(&peer) {
            nodes.push(peer);
        }
    }
}
