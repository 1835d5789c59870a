//! The parameters of a request. Requests with equal parameters can share a batch.

use std::time::Duration;

use slipring_model::{BucketId, BucketPolicy, Moment, NodeId, planted};
use slipring_peering::Peering;
use slipring_replication::Quorums;
use slipring_service::Access;

use crate::operation::Operation;

/// The time of a forwarded request divided by this number is reserved for the way back of the answer.
const ANSWER_SHARE: u32 = 10;

/// The deadlines of the requests in one batch differ from the first one by at most this many microseconds.
const DEADLINE_SPREAD_US: u64 = 10_000;

/// The facts of a request that all requests of a batch share.
#[derive(Clone, Copy)]
pub(crate) struct RequestParams {
    pub(crate) bucket: BucketId,
    /// The epoch of the layout under which it has entered.
    pub(crate) epoch: u64,
    /// For a transaction it is always `ReadModifyWrite`, because even its reads run under the lock of a partition.
    pub(crate) access: Access,
    /// Whether the request changes nothing.
    pub(crate) is_read: bool,
    pub(crate) is_transaction: bool,
    /// The acknowledgements that its client asks for, in place of those of the bucket.
    pub(crate) read_acks: Option<u8>,
    pub(crate) write_acks: Option<u8>,
    pub(crate) began: Moment,
    pub(crate) deadline: Moment,
    /// Whether this node must run the request, because another node has forwarded it or its client asks for that.
    pub(crate) stays_here: bool,
    /// Whether any replica may coordinate the request, and not only the first healthy one.
    pub(crate) is_free: bool,
    pub(crate) origin: Origin,
    /// Whether the batch has only requests of one caller for the only copy, and each timeout begins when the previous request ends.
    pub(crate) is_sequence: bool,
}

/// The sender of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of this node.
    Client,
    /// A peer that has chosen this node as the coordinator.
    Peer,
    /// A peer that can use no replica, and has chosen this node as a stand-in.
    PeerWithoutReplicas,
    /// This node itself.
    Node,
}

impl RequestParams {
    /// Whether requests with these parameters must wait until no other node coordinates their keys.
    #[inline]
    pub(crate) fn needs_tenure(&self) -> bool {
        let has_chosen_coordinator = self.origin == Origin::Client && self.stays_here;
        // Such a client wants an answer without a wait for any other replica.
        let asks_one_copy = self.read_acks == Some(1) && self.write_acks == Some(1);
        // Planted bug: a write that meets a new layout moves to a second coordinator.
        !self.is_read && !has_chosen_coordinator && !asks_one_copy && !planted("SecondCoordinator")
    }

    /// Whether a write may run again so that it wins over every value acknowledged before it. If write quorums need not
    /// overlap, no replica can report all those values. If clients resolve conflicts, no value wins.
    pub(crate) fn is_ordered(&self, policy: &BucketPolicy, quorums: &Quorums) -> bool {
        self.access == Access::BlindWrite && !policy.keeps_siblings() && quorums.overlap()
    }

    /// Whether these are writes that run without a quorum read.
    #[inline]
    pub(crate) fn is_blind(&self) -> bool {
        self.access == Access::BlindWrite
    }

    /// The same parameters for a transaction.
    pub(crate) fn for_transaction(self, transaction: &dyn Operation) -> Self {
        Self { access: Access::ReadModifyWrite, is_read: transaction.is_read(), is_transaction: true, ..self }
    }

    /// Whether a request with other parameters can join a batch with these.
    #[inline]
    pub(crate) fn admit(&self, other: &Self) -> bool {
        self.bucket == other.bucket
            && self.epoch == other.epoch
            && self.access == other.access
            && self.is_read == other.is_read
            && self.is_transaction == other.is_transaction
            && self.stays_here == other.stays_here
            && self.is_free == other.is_free
            && self.is_sequence == other.is_sequence
            && (self.is_sequence || self.deadline.0.abs_diff(other.deadline.0) <= DEADLINE_SPREAD_US)
    }

    /// The time for a coordinator on another node. It knows the outcome best, so it must give up before this node does.
    pub(crate) fn time_left_ms(&self, now: Moment) -> u32 {
        let left = self.deadline.since(now);
        u32::try_from((left - left / ANSWER_SHARE).as_millis()).unwrap_or(u32::MAX)
    }

    /// The deadline on the clock of a coordinator. `None` if that clock is not known yet.
    ///
    /// A late read does no harm, so it has no deadline there.
    #[expect(clippy::option_option, reason = "the inner option is a field of the message")]
    pub(crate) fn deadline_for(&self, peering: &Peering, to: NodeId, now: Moment) -> Option<Option<Moment>> {
        // Planted bug: a forwarded write gets its whole time limit again when it arrives.
        match self.access == Access::Read || planted("RestartDeadline") {
            true => Some(None),
            false => {
                // A delay on the way there must not use up the time for the answer.
                let left = Duration::from_millis(self.time_left_ms(now).into());
                peering.known_deadline(to, self.deadline.min(now.after(left)), now).map(Some)
            }
        }
    }
}
