//! Errors as gRPC statuses. No other place translates the platform's errors for gRPC.
//!
//! The metadata of such a status tells whether the request changed anything. A status from a client library or a proxy
//! lacks that metadata, so its outcome is unknown.

use slipring_model::{Error, ErrorKind};
use slipring_node::accounts::{Right, check};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The metadata key for the kind of an error.
pub(crate) const KIND: &str = "slipring-kind";
/// The metadata key for the outcome of a request: [`UNCHANGED`] or [`UNKNOWN`].
pub(super) const OUTCOME: &str = "slipring-outcome";
/// The request changed nothing.
pub const UNCHANGED: &str = "unchanged";
/// The request may have changed something.
pub(super) const UNKNOWN: &str = "unknown";

/// The status for an error of the platform.
#[must_use]
pub fn failed(error: Error) -> Status {
    crate::findings::note_error(&error);
    let (code, kind, outcome) = match error.kind {
        ErrorKind::Invalid => (Code::InvalidArgument, "invalid", UNCHANGED),
        ErrorKind::Conflict => (Code::Aborted, "conflict", UNCHANGED),
        ErrorKind::Unavailable => (Code::Unavailable, "unavailable", UNCHANGED),
        ErrorKind::Overloaded => (Code::ResourceExhausted, "overloaded", UNCHANGED),
        ErrorKind::OutcomeUnknown => (Code::Unknown, "outcome_unknown", UNKNOWN),
        ErrorKind::Corrupt => (Code::DataLoss, "corrupt", UNKNOWN),
        ErrorKind::Forbidden => (Code::PermissionDenied, "forbidden", UNCHANGED),
        _ => (Code::Internal, "internal", UNKNOWN),
    };
    status(code, kind, outcome, error.message)
}

/// The status for a request that was refused before it changed anything.
#[must_use]
pub fn refused(code: Code, message: impl Into<String>) -> Status {
    let kind = match code {
        Code::NotFound => "not_found",
        Code::PermissionDenied => "forbidden",
        Code::Unauthenticated => "unauthenticated",
        Code::Aborted | Code::FailedPrecondition => "conflict",
        _ => "invalid",
    };
    status(code, kind, UNCHANGED, message)
}

/// Refuses a call if its caller may not see the cluster.
pub(super) fn check_observer() -> Result<(), Status> {
    check(Right::Observe, None, &[], &[]).map_err(failed)
}

/// The status for an invalid request.
#[must_use]
pub fn invalid(message: impl Into<String>) -> Status {
    refused(Code::InvalidArgument, message)
}

/// The status for a change that failed. If the layout group refused it, the cluster must change first, not the request.
pub(super) fn proposal_failed(error: Error) -> Status {
    match error.kind {
        ErrorKind::Conflict => refused(Code::FailedPrecondition, error.message),
        _ => failed(error),
    }
}

/// The status for a call after its deadline.
pub(super) fn late(outcome: &'static str, message: &'static str) -> Status {
    status(Code::DeadlineExceeded, "late", outcome, message)
}

/// The status for a response of the wrong kind, which only a bug can cause.
#[must_use]
pub fn wrong_response() -> Status {
    status(
        Code::Internal,
        "internal",
        UNKNOWN,
        "the node returned a response of the wrong kind; please report this bug",
    )
}

fn status(code: Code, kind: &'static str, outcome: &'static str, message: impl Into<String>) -> Status {
    let mut status = Status::new(code, message);
    status.metadata_mut().insert(KIND, MetadataValue::from_static(kind));
    status.metadata_mut().insert(OUTCOME, MetadataValue::from_static(outcome));
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_kind_decides_the_outcome() {
        let outcome = |kind| {
            let status = failed(Error::new(kind, "why"));
            assert_eq!(status.message(), "why");
            (status.code(), status.metadata().get(OUTCOME).cloned().expect("an outcome"))
        };
        for (kind, code) in [
            (ErrorKind::Invalid, Code::InvalidArgument),
            (ErrorKind::Conflict, Code::Aborted),
            (ErrorKind::Unavailable, Code::Unavailable),
            (ErrorKind::Overloaded, Code::ResourceExhausted),
            (ErrorKind::Forbidden, Code::PermissionDenied),
        ] {
            assert_eq!(outcome(kind), (code, MetadataValue::from_static(UNCHANGED)));
        }
        for (kind, code) in [
            (ErrorKind::OutcomeUnknown, Code::Unknown),
            (ErrorKind::Corrupt, Code::DataLoss),
            (ErrorKind::Internal, Code::Internal),
        ] {
            assert_eq!(outcome(kind), (code, MetadataValue::from_static(UNKNOWN)));
        }
    }
}
