//! The part of one cluster in one name: its promise and its vote, and in the end the decision.
//!
//! Invariant: a vote is never withdrawn, and a decision never changes. The owner runs each request on a register and the fence
//! as one linearizable step.

use serde::{Deserialize, Serialize};
use slipring_model::planted;

use crate::members::Members;
use crate::message::{Ballot, Request, Response, Step, Vote};

/// The earliest epoch in which a cluster still votes. All its names share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fence(pub u64);

/// The state of one name in one cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Register<V> {
    /// The cluster knows no decision.
    Open {
        /// It refuses lower ballots, and fast rounds.
        promised: Option<Ballot>,
        /// Its latest vote.
        vote: Option<Vote<V>>,
    },
    /// The name has this value.
    Decided(V),
}

impl Fence {
    /// Ends the votes of earlier epochs. A cluster must do so before it lists its names for a sweep.
    pub fn raise(&mut self, members: &Members) {
        // Planted bug: a cluster lists its names for a sweep, and goes on voting in the earlier epoch.
        if !planted("SweepWithoutFence") {
            self.0 = self.0.max(members.epoch());
        }
    }
}

impl<V> Default for Register<V> {
    fn default() -> Self {
        Self::Open { promised: None, vote: None }
    }
}

impl<V: Clone + PartialEq> Register<V> {
    /// Whether a sweep must list the name.
    #[must_use]
    pub fn has_value(&self) -> bool {
        !matches!(self, Self::Open { vote: None, .. })
    }

    /// Answers a request.
    pub fn answer(&mut self, fence: &mut Fence, Request { epoch, step }: Request<V>) -> Response<V> {
        let (promised, vote) = match self {
            Self::Decided(value) => return Response::Decided(value.clone()),
            Self::Open { promised, vote } => (promised, vote),
        };
        let response = match step {
            // A decision holds in every epoch.
            Step::Learn(value) => {
                *self = Self::Decided(value.clone());
                return Response::Decided(value);
            }
            _ if epoch < fence.0 => return Response::Stale { epoch: fence.0 },
            Step::Read if vote.is_none() => return Response::Granted(None),
            Step::VoteFast(value)
                if promised.is_none() && vote.as_ref().is_none_or(|vote| vote.value == value) =>
            {
                *vote = Some(Vote::fast(epoch, value));
                Response::Granted(None)
            }
            Step::VoteFast(_) => {
                return Response::Refused {
                    promised: *promised,
                    rival: vote.as_ref().map(|vote| vote.value.clone()),
                };
            }
            Step::Prepare(ballot) if Some(ballot) >= *promised => {
                *promised = Some(ballot);
                Response::Granted(vote.clone())
            }
            Step::Accept(ballot, value) if Some(ballot) >= *promised => {
                (*promised, *vote) = (Some(ballot), Some(Vote { ballot: Some(ballot), value }));
                Response::Granted(None)
            }
            Step::Read | Step::Prepare(_) | Step::Accept(..) => {
                return Response::Refused { promised: *promised, rival: None };
            }
        };
        // A fast vote promises nothing. Without the fence, a proposer of the joint epoch could still rank the vote of a former
        // member above it.
        fence.0 = epoch;
        response
    }
}
