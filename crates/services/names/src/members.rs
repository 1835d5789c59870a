//! The clusters of a federation in one epoch, and the sets of them that may decide.
//!
//! A change takes two epochs. In the joint one, a decision needs a majority of the current members and one of the next. It ends
//! with a sweep: a majority of the current members raise their [`Fence`](crate::Fence) and list their names, and
//! [`Goal::Sweep`](crate::Goal::Sweep) brings each of those to a majority of the next members.
//!
//! Invariant: each epoch has one list of members. The owner decides the next list as it decides a name.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use slipring_model::planted;

/// The number of a cluster in its federation. A cluster that has left, or has lost its votes, never gets its number again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member(pub u32);

/// The members in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Members {
    epoch: u64,
    current: BTreeSet<Member>,
    /// Present in a joint epoch.
    next: Option<BTreeSet<Member>>,
}

impl Members {
    /// The first epoch.
    #[must_use]
    pub fn founding(current: BTreeSet<Member>) -> Self {
        Self { epoch: 0, current, next: None }
    }

    /// One cluster alone. If it keeps the votes of a federation, `epoch` must be later than theirs.
    #[must_use]
    pub fn alone(member: Member, epoch: u64) -> Self {
        Self { epoch, current: BTreeSet::from([member]), next: None }
    }

    /// The joint epoch that leads to other members. `None` if a change is under way, or if no member would be left.
    #[must_use]
    pub fn changing_to(&self, next: BTreeSet<Member>) -> Option<Self> {
        let is_possible = self.next.is_none() && !next.is_empty();
        is_possible.then(|| Self { epoch: self.epoch + 1, current: self.current.clone(), next: Some(next) })
    }

    /// The epoch after this joint one. `None` until the sweep has covered all names of a majority of the current members.
    #[must_use]
    pub fn after_sweep(&self, swept: &BTreeSet<Member>) -> Option<Self> {
        // Planted bug: the next members stand alone before they have the names of the current ones.
        let is_done = is_majority(&self.current, |member| swept.contains(member)) || planted("NoSweep");
        Some(Self { epoch: self.epoch + 1, current: self.next.clone().filter(|_| is_done)?, next: None })
    }

    /// The number of the epoch.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether a change is under way.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.next.is_some()
    }

    /// The members, without those that are still joining.
    #[must_use]
    pub fn current(&self) -> &BTreeSet<Member> {
        &self.current
    }

    /// The members after the change that is under way, or else the current ones.
    #[must_use]
    pub fn next(&self) -> &BTreeSet<Member> {
        self.next.as_ref().unwrap_or(&self.current)
    }

    /// All clusters that vote in this epoch.
    pub fn all(&self) -> impl Iterator<Item = Member> {
        self.current.union(self.next()).copied()
    }

    /// Whether the members that agree may decide a classic round.
    pub fn is_quorum(&self, agrees: impl Fn(&Member) -> bool) -> bool {
        is_majority(&self.current, &agrees) && is_majority(self.next(), &agrees)
    }

    /// Whether the members that agree may decide a fast round.
    pub(crate) fn is_fast_quorum(&self, agrees: impl Fn(&Member) -> bool) -> bool {
        // Planted bug: the fast votes of a majority are a decision.
        if planted("FastMajority") {
            self.is_quorum(agrees)
        } else {
            self.all().all(|member| agrees(&member))
        }
    }

    /// Whether a fast round may run. The sweep can miss a fast decision of a joint epoch. Its votes would then rank no higher
    /// than a stray fast vote of a later member.
    pub(crate) fn allows_fast_round(&self) -> bool {
        // Planted bug: a proposer runs a fast round while the members change.
        self.next.is_none() || planted("FastWhileJoint")
    }
}

pub(crate) fn is_majority(members: &BTreeSet<Member>, agrees: impl Fn(&Member) -> bool) -> bool {
    2 * members.iter().filter(|member| agrees(member)).count() > members.len()
}
