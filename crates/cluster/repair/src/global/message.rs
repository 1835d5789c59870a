//! The questions between clusters about global buckets, and their answers, in postcard. New variants must come at the end.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketName, BucketPolicy, Error, Floors, Position};
use slipring_ring::{INTENTS_LEVEL, Lineage};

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
    /// An encoded `Store` or `Page` from a cluster in which the bucket merges by intent.
    WithIntents(Bytes),
    /// As `WithIntents`, for a later cell level.
    AtLevel(u8, Bytes),
}

impl Question {
    /// The form that only a cluster with this cell level accepts.
    pub(super) fn at_level(self, level: u8) -> Self {
        match level {
            ..INTENTS_LEVEL => self,
            INTENTS_LEVEL => Self::WithIntents(encode(&self)),
            _ => Self::AtLevel(level, encode(&self)),
        }
    }

    /// Reads a question, and the cell level of its sender.
    pub(super) fn decode_with_level(bytes: &[u8]) -> Result<(Self, u8), Error> {
        Ok(match decode(bytes)? {
            Self::WithIntents(inner) => (decode(&inner)?, INTENTS_LEVEL),
            Self::AtLevel(level, inner) => (decode(&inner)?, level),
            question => (question, 0),
        })
    }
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
    /// As `WithIntents`, for a later cell level.
    AtLevel {
        level: u8,
        bucket_policy: BucketPolicy,
        upgraded: BTreeSet<u32>,
    },
    /// The bucket merges by intent.
    WithIntents {
        policy: BucketPolicy,
        /// The members that the sender knows to be upgraded. The receiver may be cut off from some of them.
        upgraded: BTreeSet<u32>,
    },
    Plain(BucketPolicy),
}

/// The cell level of a bucket in another cluster, and the members that this cluster knows to require it.
#[derive(Default)]
pub(super) struct Reported {
    pub(super) level: u8,
    pub(super) upgraded: BTreeSet<u32>,
}

impl OfferedPolicy {
    pub(super) fn new(policy: BucketPolicy, Reported { level, upgraded }: Reported) -> Self {
        match level {
            ..INTENTS_LEVEL => Self::Plain(policy),
            INTENTS_LEVEL => Self::WithIntents { policy, upgraded },
            _ => Self::AtLevel { level, bucket_policy: policy, upgraded },
        }
    }

    pub(super) fn into_parts(self) -> (BucketPolicy, Reported) {
        match self {
            Self::AtLevel { level, bucket_policy, upgraded } => (bucket_policy, Reported { level, upgraded }),
            Self::WithIntents { policy, upgraded } => (policy, Reported { level: INTENTS_LEVEL, upgraded }),
            Self::Plain(policy) => (policy, Reported::default()),
        }
    }
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).expect("messages are plain data").into()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    postcard::from_bytes(bytes).map_err(|_| {
        Error::unavailable("the two clusters do not understand each other: upgrade the older one")
    })
}
