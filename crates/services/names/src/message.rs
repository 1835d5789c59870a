//! The questions about one name to one cluster, and its answers. New variants must come at the end, and fields must not change.

use serde::{Deserialize, Serialize};
use slipring_model::planted;

/// Names one classic round. Ballots are ordered by their fields, from the first to the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// It comes first, because the members of a later epoch may know nothing of the rounds in an earlier one.
    pub epoch: u64,
    /// Counted from 1.
    pub round: u32,
    /// No two proposers have the same.
    pub proposer: u128,
}

/// The vote of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote<V> {
    /// Absent for a fast vote, which ranks below all others.
    pub ballot: Option<Ballot>,
    /// The value for the name.
    pub value: V,
}

/// A question to a cluster. It may arrive late, or twice.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request<V> {
    /// The epoch of the members that the proposer counts.
    pub epoch: u64,
    /// The question.
    pub step: Step<V>,
}

/// The kinds of questions. A cluster that knows the decision answers each with [`Response::Decided`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Step<V> {
    /// Granted if the cluster has no vote.
    Read,
    /// Vote for this value. Granted if the cluster has no promise, and no vote for another value.
    VoteFast(V),
    /// Promise to refuse lower ballots.
    Prepare(Ballot),
    /// Vote for this value, unless a promise forbids it.
    Accept(Ballot, V),
    /// This value is decided.
    Learn(V),
}

/// The answer of a cluster. It may leave only after the changes of the register and the fence are on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Response<V> {
    /// The name has this value for good.
    Decided(V),
    /// The cluster has done as asked. The answer to `Prepare` has its vote.
    Granted(Option<Vote<V>>),
    /// The promise or the vote of the cluster forbids the request.
    Refused {
        /// Its promise.
        promised: Option<Ballot>,
        /// The value of its vote, in the answer to `VoteFast`.
        rival: Option<V>,
    },
    /// The cluster knows of a later epoch.
    Stale {
        /// That epoch.
        epoch: u64,
    },
}

impl Ballot {
    pub(crate) fn new(epoch: u64, round: u32, proposer: u128) -> Self {
        // Planted bug: a ballot of an earlier epoch can rank above one of a later epoch.
        Self { epoch: if planted("BallotWithoutEpoch") { 0 } else { epoch }, round, proposer }
    }
}

impl<V> Vote<V> {
    pub(crate) fn fast(epoch: u64, value: V) -> Self {
        // Planted bug: a fast vote ranks above the votes of earlier epochs.
        Self { ballot: planted("FastVoteByEpoch").then(|| Ballot::new(epoch, 0, 0)), value }
    }
}
