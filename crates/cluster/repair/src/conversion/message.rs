//! The questions of a conversion's driver, and their answers. They are in postcard, so new kinds must come at the end.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Error, Position};
use slipring_service::keyspace::KeyCopy;

/// The application under whose name the questions travel. It has no buckets.
pub const CONVERSION_SERVICE: &str = "bucket conversion";

#[derive(Serialize, Deserialize)]
pub(super) enum Question {
    /// Whether the member serves.
    Probe,
    /// Answered by the [`ConversionProgress`] of the conversion with this target.
    Progress(BucketId),
    /// A task within an attempt, for a member that has at least this epoch.
    Task { epoch: u64, attempt: u64, task: Task },
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Task {
    /// Answered by the [`Changed`] records in the batch with this number.
    Collect(u64),
    /// Answered by a [`RawPage`].
    Read(Read),
    /// Writes keys to all replicas in a quorum bucket. Answered by the number of parts whose key was gone.
    Write(Vec<KeyCopy>),
    /// Forces all writes to disk.
    Sync,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Read {
    pub(super) bucket: BucketId,
    /// In order, and without overlaps. Each lies within one partition.
    pub(super) selectors: Vec<Selector>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Selector {
    Name(Position, Bytes),
    /// Both ends are included.
    Range(Position, Position),
}

/// The stored names and records of one replica.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RawPage {
    pub(super) records: Vec<(Bytes, Bytes)>,
    /// The page lacks the selected records from this position on.
    pub(super) next: Option<Position>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Changed {
    pub(super) names: Vec<Bytes>,
    pub(super) slots: Vec<u16>,
}

/// The progress of the current run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConversionProgress {
    /// The share of the ring that is copied.
    pub percent: u8,
    /// The keys in that share.
    pub keys: u64,
    /// The changed records that the last round had to copy again.
    pub backlog: u64,
    /// What keeps the conversion from ending.
    pub problem: Option<String>,
}

impl Selector {
    pub(super) fn of_name(name: &Bytes) -> Self {
        Self::Name(Position::of(name), name.clone())
    }

    pub(super) fn start(&self) -> Position {
        let (Self::Name(start, _) | Self::Range(start, _)) = self;
        *start
    }

    pub(super) fn end(&self) -> Position {
        let (Self::Name(end, _) | Self::Range(_, end)) = self;
        *end
    }
}

pub(super) fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).expect("messages are plain data").into()
}

pub(super) fn decode<M: DeserializeOwned>(bytes: &[u8]) -> Result<M, Error> {
    postcard::from_bytes(bytes).map_err(|_| {
        Error::unavailable("a message about the conversion cannot be read; upgrade the older node")
    })
}
