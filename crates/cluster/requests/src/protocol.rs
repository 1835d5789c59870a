//! The replication protocol of a bucket, and the rules for requests that differ between the two protocols.
//!
//! A request asks for the protocol once. Its admission and the choice of its committer then use that answer.

use slipring_model::{Error, ErrorKind, NodeId, Position};
use slipring_replica::{BucketView, Place};
use slipring_service::{Consistency, Service};

use crate::local_node::LocalNode;

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Quorum,
    Raft,
}

impl Protocol {
    #[inline(always)]
    pub(crate) fn of(bucket: &BucketView) -> Self {
        match bucket.shards {
            Some(_) => Self::Raft,
            None => Self::Quorum,
        }
    }

    /// Checks that a service can run on the bucket: as its owner, or as the guest of its owner.
    #[inline(always)]
    pub(crate) fn check_service<S: Service>(self, bucket: &BucketView) -> Result<(), Error> {
        let takes_guest = match self {
            Self::Quorum if runs_only_in_shards::<S>() => {
                return Err(needs_strong(&bucket.bucket.name, &format!("the service \"{}\"", S::NAME)));
            }
            Self::Quorum => false,
            Self::Raft => true,
        };
        let owner = bucket.bucket.policy.service.as_str();
        if owner == S::NAME || takes_guest && S::BUILT_IN.shares == Some(owner) {
            return Ok(());
        }
        Err(other_service(owner, S::NAME))
    }

    /// Whether values expire by a clock that needs no agreement between the nodes.
    pub(crate) fn has_own_clock(self) -> bool {
        matches!(self, Self::Raft)
    }

    /// Checks that one transaction can use all these keys.
    pub(crate) fn check_places(self, positions: impl IntoIterator<Item = Position>) -> Result<(), Error> {
        let mut slots = positions.into_iter().map(Position::slot);
        if !matches!(self, Self::Quorum) || slots.next().is_none_or(|first| slots.all(|other| other == first))
        {
            return Ok(());
        }
        let message = "the keys of a transaction must have the same hash tag, such as {user}; nothing was done: rename them, or \
                       run `slipring bucket convert NAME --preset strong`";
        Err(Error::new(ErrorKind::Invalid, message))
    }

    /// The node that answers scans and counts for a place: a healthy replica, or the leader of the shard.
    pub(crate) fn source(
        self,
        local @ LocalNode { me, peering, .. }: &LocalNode,
        bucket: &BucketView,
        place: &Place,
        leader: impl FnOnce() -> Option<NodeId>,
    ) -> Result<NodeId, Error> {
        match self {
            Self::Raft => leader().ok_or_else(|| Error::unavailable("a shard has no leader; try again")),
            Self::Quorum if place.is_held_by(*me) && local.may_read(bucket, place) => Ok(*me),
            Self::Quorum => {
                let healthy =
                    place.replicas.iter().copied().find(|node| node != me && peering.is_reachable(*node));
                healthy
                    .ok_or_else(|| Error::unavailable("no replica of a partition can be reached; try again"))
            }
        }
    }
}

/// Checks that a bucket belongs to the service that a `guest` needs.
#[inline]
pub(crate) fn check_owner(bucket: &BucketView, needed: &str, guest: &str) -> Result<(), Error> {
    let owner = bucket.bucket.policy.service.as_str();
    if owner == needed { Ok(()) } else { Err(other_service(owner, guest)) }
}

/// Whether a service needs a strong bucket. Its requests then need no code for quorums.
pub(crate) const fn runs_only_in_shards<S: Service>() -> bool {
    matches!(S::NEEDS, Consistency::Linearizable)
}

/// The error for work that only a strong bucket can do.
#[cold]
#[must_use]
pub fn needs_strong(bucket: &dyn std::fmt::Display, work: &str) -> Error {
    let message = format!(
        "{work} needs a strong bucket, and \"{bucket}\" is a quorum bucket; nothing was done: run \
         `slipring bucket convert {bucket} --preset strong`, or name another bucket"
    );
    Error::new(ErrorKind::Invalid, message)
}

#[cold]
fn other_service(owner: &str, asked: &str) -> Error {
    let message = format!(
        "the bucket belongs to the service \"{owner}\" and not to \"{asked}\"; select a bucket of \"{asked}\""
    );
    Error::new(ErrorKind::Invalid, message)
}
