//! The failures of requests on blobs.

use slipring_catalog::{Refusal, SNAPSHOTS_MAX};
use slipring_model::{Error, ErrorKind};

use crate::limits::NAME_BYTES_MAX;

/// The reason why a request has failed. Only `Other` may have changed something, if its kind is `OutcomeUnknown`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BlobError {
    /// The blob does not meet the condition of the request.
    #[error("the blob does not meet the condition of the request; nothing was changed")]
    Condition,
    /// The condition needs a blob, and the name has none.
    #[error("no blob has this name; nothing was changed")]
    NoBlob,
    /// The upload in parts has ended, or never began.
    #[error("the upload has ended, or belongs to another name; begin a new one")]
    NoUpload,
    /// The part with this number cannot be a part of the blob.
    #[error("part {0} is missing, is out of order, or has another entity tag; nothing was changed")]
    Part(u32),
    /// The name is empty or too long.
    #[error("the name of a blob has 1 to {NAME_BYTES_MAX} bytes; nothing was changed")]
    Name,
    /// The blob is too large.
    #[error(
        "one upload has at most 1 TiB, and a blob of parts at most 32,768 extents of 64 MiB; nothing was changed"
    )]
    TooLarge,
    /// The bucket still has blobs.
    #[error("the bucket still has blobs; nothing was changed: delete them first")]
    NotEmpty,
    /// Any other failure.
    #[error(transparent)]
    Other(#[from] Error),
}

impl From<Refusal> for BlobError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Condition => Self::Condition,
            Refusal::NoBlob => Self::NoBlob,
            Refusal::NoUpload => Self::NoUpload,
            Refusal::Part(number) => Self::Part(number),
            Refusal::NotEmpty => Self::NotEmpty,
            Refusal::Closed => Error::unavailable("the bucket is being deleted; nothing was changed").into(),
            Refusal::NoSnapshot => Error::new(
                ErrorKind::Conflict,
                "the snapshot of the blobs has expired; begin the backup again",
            )
            .into(),
            Refusal::TooManySnapshots => {
                let message = format!(
                    "{SNAPSHOTS_MAX} backups are reading this bucket, or were interrupted; try again in ten minutes"
                );
                Error::new(ErrorKind::Overloaded, message).into()
            }
            Refusal::TooLarge => Self::TooLarge,
            Refusal::Abandoned => Error::unavailable(
                "the upload made no progress for too long, and was abandoned; send it again",
            )
            .into(),
            Refusal::Outdated => Error::unavailable("the shards of the blob have moved; try again").into(),
        }
    }
}

/// A failed change of the records, for callers that act on a refusal that [`BlobError`] has no variant for.
pub(crate) enum CallError {
    Refused(Refusal),
    Failed(Error),
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<CallError> for BlobError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(refusal) => refusal.into(),
            CallError::Failed(error) => error.into(),
        }
    }
}

impl From<BlobError> for Error {
    fn from(error: BlobError) -> Self {
        let kind = match error {
            BlobError::Other(error) => return error,
            BlobError::Condition | BlobError::NoBlob | BlobError::NoUpload | BlobError::NotEmpty => {
                ErrorKind::Conflict
            }
            BlobError::Part(_) | BlobError::Name | BlobError::TooLarge => ErrorKind::Invalid,
        };
        Self::new(kind, error.to_string())
    }
}

impl BlobError {
    /// The error of a step before the last one of an upload. No blob is visible, whether or not that step has happened.
    pub(crate) fn without_effect(self) -> Self {
        match self {
            Self::Other(Error { kind: ErrorKind::OutcomeUnknown, .. }) => {
                Error::unavailable("the records of the blobs do not answer; nothing was changed: try again")
                    .into()
            }
            other => other,
        }
    }
}

pub(crate) fn wrong_answer() -> Error {
    Error::new(
        ErrorKind::Internal,
        "a node gave an answer of the wrong kind about blobs; please report this bug",
    )
}
