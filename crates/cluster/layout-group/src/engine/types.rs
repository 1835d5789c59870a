//! The types of a log, as the Raft library wants them declared.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use openraft::impls::{BoxedErrorSource, InlineBatch, ProgressResponder, leader_id_adv};
use openraft::{ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig};
use openraft_rt::deterministic_rng::DeterministicRng;
use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use crate::engine::machine::Machine;
use crate::engine::quiet::QuietRuntime;

pub(crate) type LeaderId = leader_id_adv::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
type Membership = openraft::Membership<u64, NodeId>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
pub(crate) type Snapshot<M> = openraft::Snapshot<LeaderId, Membership, Option<<M as Machine>::Snapshot>>;
pub(crate) type Payload<M> = EntryPayload<ProposalOf<M>, Membership>;
pub(crate) type Entry<M> = openraft::Entry<LeaderId, Payload<M>>;
pub(crate) type ProposalOf<M> = Proposal<<M as Machine>::Snapshot, <M as Machine>::Command>;
/// The library's draws come from a seed, so that a simulation repeats them.
pub(crate) type Runtime = DeterministicRng<QuietRuntime>;

/// One entry of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Proposal<S, C> {
    /// The first state. It has no effect if there is one.
    Found(Box<S>),
    /// A command.
    Change(Box<C>),
}

impl<S, C: fmt::Debug> fmt::Display for Proposal<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found(_) => f.write_str("the first state"),
            Self::Change(command) => write!(f, "{command:?}"),
        }
    }
}

/// Names the types of a group with the machine `M`. Members have numbers; their address is their node id.
pub(crate) struct Types<M>(PhantomData<fn() -> M>);

impl<M: Machine> RaftTypeConfig for Types<M> {
    type D = ProposalOf<M>;
    type R = Option<M::Outcome>;
    type NodeId = u64;
    type Node = NodeId;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<u64, NodeId>;
    type Payload = Payload<M>;
    type Entry = Entry<M>;
    type Responder<T>
        = ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = Runtime;
    type ErrorSource = BoxedErrorSource;
}

// The library asks for these of a type that has no values to tell apart. Derived, they would ask the same of the machine.
impl<M> Clone for Types<M> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<M> Copy for Types<M> {}

impl<M> Default for Types<M> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<M> fmt::Debug for Types<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}

impl<M> PartialEq for Types<M> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<M> Eq for Types<M> {}

impl<M> PartialOrd for Types<M> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<M> Ord for Types<M> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}
