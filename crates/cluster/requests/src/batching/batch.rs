//! Batches in flight: requests of one turn that have the same replicas.
//!
//! A batch has one entry, one deadline, and one message and one reply for each replica. It handles only the usual case. A
//! request that needs more, such as a repair, goes on as a single request.
//!
//! Invariant: a thread may lock single requests while it holds a batch, and never the reverse.

use slipring_model::{Dot, Moment, NodeId};
use slipring_replication::WriteCoordinator;
use slipring_wire::{DigestMany, StoreMany};

use crate::batching::members::Members;
use crate::in_flight::Nodes;
use crate::tenures::BatchTenures;

/// The digest of a cell. `None` if the replica has never seen the key.
pub(crate) type Digest = Option<u64>;

/// A batch in flight.
#[expect(clippy::large_enum_variant, reason = "the table puts each batch into a box")]
pub(crate) enum Batch {
    Reads(Reads),
    Writes(Writes),
}

/// Reads that need this node and one other replica.
pub(crate) struct Reads {
    pub(crate) members: Members,
    /// For changes that read first: the digests of this node at the start, unless it could not compute one.
    pub(crate) own: Vec<Option<Digest>>,
    pub(crate) message: DigestMany,
    /// The replicas that were asked. Only their replies count.
    pub(crate) asked: Nodes,
    /// The replica to ask if the first one is late.
    pub(crate) spare: Option<NodeId>,
}

/// Writes that are applied on this node and are on their way to the other replicas.
pub(crate) struct Writes {
    pub(crate) machine: WriteCoordinator,
    pub(crate) message: StoreMany,
    /// The other replicas. Only their replies count.
    pub(crate) asked: Nodes,
    pub(crate) deadline: Moment,
    /// Whether this node's disk has not synced the writes yet, and has to.
    pub(crate) waits_for_sync: bool,
    /// Taken when the clients get their answers, or at a split.
    pub(crate) members: Option<Members>,
    /// They outlast the members, until the last replica has answered.
    pub(crate) tenures: BatchTenures,
    /// The writes, in the order of the message. Empty after a split.
    pub(crate) rows: Vec<Row>,
    /// After a split, the ids of the single writes in the same order, and whether each is an overwrite.
    pub(crate) singles: Vec<(u64, bool)>,
}

/// One write of a batch.
pub(crate) struct Row {
    /// Its index among the members.
    pub(crate) index: usize,
    /// The dot of a write that must win over every value acknowledged before it.
    pub(crate) overwrite: Option<Dot>,
}

impl Batch {
    /// Whether a reply of this node counts.
    pub(crate) fn has_asked(&self, node: NodeId) -> bool {
        let (Self::Reads(Reads { asked, .. }) | Self::Writes(Writes { asked, .. })) = self;
        asked.contains(&node)
    }
}
