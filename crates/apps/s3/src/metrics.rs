//! The metrics of the port, and the lines of the log about its refusals.
//!
//! A missing key and a failed condition are answers, so they count as no refusal.

use std::fmt::Display;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use slipring_node::Node;

use crate::error::{Code, Error};
use crate::operation::Operation;

slipring_tasks::incidents! {
    /// A reason why an S3 request has failed.
    enum Refusal in "s3_refusals", "S3 requests that were refused or have failed";
    Invalid = "invalid", INFO, "an S3 request is refused as invalid";
    Corrupt = "bad_body", WARN, "an S3 upload is refused, because its body is cut or differs from its checksum";
    Late = "late", WARN, "an S3 request is refused, because its body arrives too slowly";
    NotImplemented = "not_implemented", INFO, "an S3 request is refused, because it needs a missing feature";
    Unauthenticated = "unauthenticated", WARN, "an S3 request is refused, because it has no valid signature";
    Forbidden = "forbidden", WARN, "an S3 request is refused as forbidden";
    Overloaded = "overloaded", WARN, "an S3 request is refused, because a limit is reached";
    Unavailable = "unavailable", WARN, "an S3 request is refused, because the cluster cannot do it now";
    OutcomeUnknown = "outcome_unknown", WARN, "the outcome of an S3 request is unknown";
    Internal = "internal", ERROR, "an S3 request has failed";
}

pub(crate) struct Metrics {
    requests: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Metrics {
    pub(crate) fn register(node: &Node) -> Self {
        let metrics = Self { requests: Family::default() };
        for kind in ["read", "write", "delete", "list", "other"] {
            drop(metrics.requests.get_or_create(&[("kind", kind)]));
        }
        node.add_metrics(|registry| {
            registry.register(
                "s3_requests",
                "S3 requests that have passed the login",
                metrics.requests.clone(),
            );
            Refusal::register(registry);
        });
        metrics
    }

    pub(crate) fn count(&self, operation: Operation) {
        use Operation as O;
        let kind = match operation {
            O::GetObject | O::HeadObject | O::GetObjectAttributes => "read",
            O::PutObject | O::PostObject | O::CopyObject | O::UploadPart | O::UploadPartCopy => "write",
            O::DeleteObject | O::DeleteObjects => "delete",
            O::ListBuckets
            | O::ListObjects
            | O::ListObjectsV2
            | O::ListObjectVersions
            | O::ListParts
            | O::ListMultipartUploads => "list",
            _ => "other",
        };
        self.requests.get_or_create(&[("kind", kind)]).inc();
    }
}

/// Counts and logs an error, if it is a refusal. `request` must name no key and no signature.
pub(crate) fn note(error: &Error, request: impl Display) {
    let refusal = match error.code {
        Code::BadDigest | Code::IncompleteBody | Code::XAmzContentSHA256Mismatch => Refusal::Corrupt,
        Code::RequestTimeout => Refusal::Late,
        Code::NotImplemented => Refusal::NotImplemented,
        Code::InvalidAccessKeyId | Code::RequestTimeTooSkewed | Code::SignatureDoesNotMatch => {
            Refusal::Unauthenticated
        }
        Code::AccessDenied | Code::AccessForbidden => Refusal::Forbidden,
        Code::SlowDown => Refusal::Overloaded,
        Code::ServiceUnavailable => Refusal::Unavailable,
        Code::OutcomeUnknown => Refusal::OutcomeUnknown,
        Code::InternalError => Refusal::Internal,
        code if matches!(code.status().as_u16(), 400 | 405) => Refusal::Invalid,
        _ => return,
    };
    refusal.note(format_args!("{request}: {}: {}", error.code.name(), error.message.escape_debug()));
}
