//! Single requests in flight, each with its state machine.

pub(crate) mod table;

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Bug, Dot, Moment, Mutant, NodeId, Position};
use slipring_peering::{PeerDeadline, Peering};
use slipring_replication::{ReadCoordinator, WriteCoordinator};
use slipring_service::Access;
use smallvec::SmallVec;

use crate::batching::members::Members;
use crate::call::CallOptions;
use crate::operation::Operation;
use crate::tenures::Tenure;
use slipring_clients::Held;
use slipring_traces::Trace;
use table::Table;

/// The time of a forwarded request divided by this number is reserved for the way back of the answer.
const ANSWER_SHARE: u32 = 10;

/// The deadlines of the requests in one batch differ from the first one by at most so many microseconds.
const DEADLINE_SPREAD_US: u64 = 10_000;

/// The facts of a request that all requests of a batch share.
#[derive(Clone, Copy)]
pub(crate) struct RequestParams {
    pub(crate) bucket: BucketId,
    /// For a transaction it is always `ReadModifyWrite`, because even its reads run under the lock of a partition.
    pub(crate) access: Access,
    /// Whether the request changes nothing.
    pub(crate) is_read: bool,
    pub(crate) is_transaction: bool,
    pub(crate) began: Moment,
    pub(crate) deadline: Moment,
    /// Whether this node must run the request, because another node has forwarded it or its client asks for that.
    pub(crate) stays_here: bool,
    /// Whether any replica may coordinate the request, and not only the first healthy one.
    pub(crate) is_free: bool,
    pub(crate) origin: Origin,
}

/// The sender of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of this node.
    Client,
    /// A peer that has chosen this node as the coordinator.
    Peer,
    /// This node itself.
    Node,
}

/// One request of a client, on any node.
pub(crate) struct Work {
    pub(crate) params: RequestParams,
    pub(crate) position: Position,
    pub(crate) operation: Box<dyn Operation>,
    pub(crate) read_acks: Option<u8>,
    pub(crate) write_acks: Option<u8>,
    /// Memory for large cells that were read for it.
    pub(crate) held: Option<Held>,
    /// Whether a node refused its part because it is overloaded.
    pub(crate) is_overloaded: bool,
    /// Whether a replica refused it because it does not run the service.
    pub(crate) lacks_service: bool,
    /// Present if the request is traced.
    pub(crate) trace: Option<Box<Trace>>,
    /// Present once this node may coordinate the write.
    pub(crate) tenure: Option<Arc<Tenure>>,
}

impl Work {
    /// The same request with the acknowledgements that its client asks for, and with the current trace.
    pub(crate) fn with(self, options: &CallOptions) -> Self {
        let trace = Trace::new(slipring_traces::current());
        Self { read_acks: options.read_acks, write_acks: options.write_acks, trace, ..self }
    }

    /// Whether the request must wait until no other node coordinates its key.
    pub(crate) fn needs_tenure(&self) -> bool {
        // Such a client wants an answer without a wait for any other replica.
        let asks_one_copy = self.read_acks == Some(1) && self.write_acks == Some(1);
        self.params.needs_tenure() && !asks_one_copy
    }
}

impl RequestParams {
    /// Whether requests with these parameters must wait until no other node coordinates their keys.
    #[inline]
    pub(crate) fn needs_tenure(&self) -> bool {
        let has_chosen_coordinator = self.origin == Origin::Client && self.stays_here;
        !self.is_read && !has_chosen_coordinator && !Bug::SecondCoordinator.is_planted()
    }

    /// The same parameters for a transaction.
    pub(crate) fn for_transaction(self, transaction: &dyn Operation) -> Self {
        Self { access: Access::ReadModifyWrite, is_read: transaction.is_read(), is_transaction: true, ..self }
    }

    /// Whether a request with other parameters can join a batch with these.
    #[inline]
    pub(crate) fn admit(&self, other: &Self) -> bool {
        self.bucket == other.bucket
            && self.access == other.access
            && self.is_read == other.is_read
            && self.is_transaction == other.is_transaction
            && self.stays_here == other.stays_here
            && self.is_free == other.is_free
            && self.deadline.0.abs_diff(other.deadline.0) <= DEADLINE_SPREAD_US
    }

    /// The time for a coordinator on another node. It knows the outcome best, so it must give up before this node does.
    pub(crate) fn time_left_ms(&self, now: Moment) -> u32 {
        let left = self.deadline.since(now);
        u32::try_from((left - left / ANSWER_SHARE).as_millis()).unwrap_or(u32::MAX)
    }

    /// The deadline on the clock of a coordinator, if that clock is known. A late read does no harm, so it needs none.
    pub(crate) fn deadline_for(&self, peering: &Peering, to: NodeId, now: Moment) -> Option<PeerDeadline> {
        match self.access == Access::Read || Mutant::RestartDeadline.is_planted() {
            true => Some(None),
            false => peering.known_deadline(to, self.deadline, now),
        }
    }

    /// A request with these parameters, and with the acknowledgements of its bucket.
    pub(crate) fn work(self, position: Position, operation: Box<dyn Operation>) -> Work {
        Work {
            params: self,
            position,
            operation,
            read_acks: None,
            write_acks: None,
            held: None,
            is_overloaded: false,
            lacks_service: false,
            trace: None,
            tenure: None,
        }
    }
}

/// A short list of nodes.
pub(crate) type Nodes = SmallVec<[NodeId; 3]>;

/// A request in flight.
pub(crate) enum Entry {
    /// A read that this node coordinates.
    Read {
        machine: Box<ReadCoordinator>,
        work: Work,
        /// The layout epoch of the read.
        epoch: u64,
        /// The peers that were asked. Only their replies count.
        asked: Nodes,
    },
    /// A write that this node coordinates.
    Write(Box<WriteEntry>),
    /// Requests that another node coordinates.
    Forward(Forward),
    /// A write that waits until this node has the tenure of its partition.
    Parked(Work),
}

/// A request, or a batch of them, in one message to the coordinator.
pub(crate) struct Forward {
    pub(crate) requests: Forwarded,
    pub(crate) to: NodeId,
    /// The nodes that were asked to coordinate so far. `to` is the last one.
    pub(crate) tried: Nodes,
}

/// The requests of a [`Forward`].
pub(crate) enum Forwarded {
    Single(Work),
    Batch(Members),
}

impl Forward {
    pub(crate) fn params(&self) -> RequestParams {
        let (Forwarded::Single(Work { params, .. }) | Forwarded::Batch(Members { params, .. })) =
            &self.requests;
        *params
    }

    /// Calls `with` for each request, and the nodes that it has tried.
    pub(crate) fn each(self, mut with: impl FnMut(Work, Nodes)) {
        match self.requests {
            Forwarded::Single(work) => with(work, self.tried),
            Forwarded::Batch(members) => members.into_works().for_each(|work| with(work, self.tried.clone())),
        }
    }
}

impl Entry {
    /// Returns the peer that a reply counts for, if this node asked that peer.
    pub(crate) fn asked(&self, from: NodeId) -> Option<NodeId> {
        let asked = match self {
            Self::Read { asked, .. } => asked.as_slice(),
            Self::Write(write) => write.asked.as_slice(),
            Self::Forward(forward) => std::slice::from_ref(&forward.to),
            Self::Parked(_) => &[],
        };
        let trusted = if Mutant::TrustUnaskedReply.is_planted() { asked.first() } else { None };
        asked.iter().find(|node| **node == from).or(trusted).copied()
    }
}

/// Records the peers that are asked now.
pub(crate) fn note_asked(asked: &mut Nodes, peers: impl Iterator<Item = NodeId>) {
    for peer in peers {
        if !asked.contains(&peer) {
            asked.push(peer);
        }
    }
}

/// A write that is applied on this node and is on its way to the other replicas.
pub(crate) struct WriteEntry {
    pub(crate) machine: WriteCoordinator,
    /// The peers that were asked. Only their replies count.
    pub(crate) asked: Nodes,
    pub(crate) bucket: BucketId,
    pub(crate) key: Bytes,
    pub(crate) cell: Bytes,
    /// The acknowledgements that the request itself asks for.
    pub(crate) write_acks: Option<u8>,
    /// The epoch of the layout that defines the quorums of the machine.
    pub(crate) epoch: u64,
    /// Set if the write must win over every value acknowledged before it.
    pub(crate) overwrite: Option<Overwrite>,
    /// Taken when the client gets its answer.
    pub(crate) operation: Option<Box<dyn Operation>>,
    /// Taken with the operation.
    pub(crate) trace: Option<Box<Trace>>,
    /// Makes the next coordinator wait for this write.
    pub(crate) _tenure: Option<Arc<Tenure>>,
}

/// A write that replaces the whole value without reading it, so it may run more than once.
#[derive(Clone, Copy)]
pub(crate) struct Overwrite {
    /// The dot of its last run.
    pub(crate) dot: Dot,
    pub(crate) deadline: Moment,
    /// The number of runs so far.
    pub(crate) runs: u8,
}

/// All single requests in flight.
pub(crate) type InFlight = Table<Entry>;

impl InFlight {
    /// Records that a node was too busy for its part of a read.
    pub(crate) fn note_overload(&self, id: u64, is_overloaded: bool) {
        if is_overloaded {
            self.with(id, |entry| match entry {
                Entry::Read { work, .. } => (work.is_overloaded = true, false),
                _ => ((), false),
            });
        }
    }
}
