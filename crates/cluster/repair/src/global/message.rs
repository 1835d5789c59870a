//! The questions between clusters about global buckets, and their answers, in postcard. New variants must come at the end.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketName, BucketPolicy, Error, Floors, Position};
use slipring_ring::Lineage;

/// A bucket, as the sender has it.
pub(super) type Named = (BucketName, Lineage);
/// Names of records, each with its cell.
pub(super) type Records = Vec<(Bytes, Bytes)>;

#[derive(Serialize, Deserialize)]
pub(super) enum Question {
    /// Asks for a [`Catalogue`]. It names the asker's number and its buckets.
    Catalogue(u32, Vec<Named>),
    /// Merges cells. The answer counts those that no write quorum has stored.
    Store(Named, Records),
    /// Asks for the sums of some ranges, each within one partition.
    Sums(Named, Vec<(Position, Position)>),
    /// Compares a page of names and digests within one partition.
    Page(Named, (Position, Position), Vec<(Bytes, u64)>),
    /// Asks for a step of a round of the purge, under an epoch of the members.
    Prepare(Named, u64, Step),
    /// An encoded `Store` or `Page` from a cluster in which the bucket merges by intent. Since protocol version 13.
    WithIntents(Bytes),
}

/// The work of a cluster before it reports its readiness.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// None.
    Look,
    /// Its replicas get each other's writes, and sync them.
    Settle,
    /// It compares with all clusters of a lower number.
    Compare,
}

/// The global buckets of a cluster.
#[derive(Serialize, Deserialize)]
pub(super) struct Catalogue {
    pub(super) now_ms: u64,
    pub(super) bits: u8,
    pub(super) buckets: Vec<Offer>,
    /// Those of the question that it has deleted.
    pub(super) deleted: Vec<Named>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) bucket: Named,
    /// An [`OfferedPolicy`] in JSON, so that it can get new fields.
    pub(super) policy: String,
    pub(super) floors: Floors,
}

/// The policy of an offered bucket.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum OfferedPolicy {
    /// The bucket merges by intent. An earlier release cannot read this form, and asks its operator for an upgrade.
    WithIntents {
        policy: BucketPolicy,
        /// The members that the sender knows to be upgraded. The receiver may be cut off from some of them.
        upgraded: BTreeSet<u32>,
    },
    Plain(BucketPolicy),
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_stdvec(message).expect("messages are plain data").into()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    postcard::from_bytes(bytes).map_err(|_| {
        Error::unavailable("the two clusters do not understand each other: upgrade the older one")
    })
}
