//! Errors as HTTP responses. No other place translates the platform's errors for HTTP.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use serde::Serialize;
use slipring_model::{Error, ErrorKind};

/// An error response.
#[derive(Clone, Debug)]
pub struct Failure {
    status: StatusCode,
    pub(crate) kind: &'static str,
    pub(crate) message: String,
}

/// The body of an error response.
///
/// Component: `Error`
#[derive(Serialize)]
struct ErrorReply {
    error: ErrorDetail,
}

/// An error in JSON.
#[derive(Serialize)]
pub struct ErrorDetail {
    /// The kind, which a program can compare.
    pub kind: &'static str,
    /// What happened, and what to do next.
    pub message: String,
}

impl Failure {
    /// An error with a status, the kind that a program can compare, and a sentence.
    pub fn new(status: StatusCode, kind: &'static str, message: impl Into<String>) -> Self {
        Self { status, kind, message: message.into() }
    }

    /// The request is invalid; nothing was changed.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
    }

    /// An application returned a response of the wrong kind, which only a bug can cause.
    #[must_use]
    pub fn wrong_response() -> Self {
        let message = "the application returned a response of the wrong kind; please report this bug";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", message)
    }

    /// The thing that the request names does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        crate::findings::note_error(&error);
        let (status, kind) = match error.kind {
            ErrorKind::Invalid => (StatusCode::BAD_REQUEST, "invalid"),
            ErrorKind::Conflict => (StatusCode::CONFLICT, "conflict"),
            ErrorKind::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            ErrorKind::Overloaded => (StatusCode::SERVICE_UNAVAILABLE, "overloaded"),
            ErrorKind::OutcomeUnknown => (StatusCode::GATEWAY_TIMEOUT, "outcome_unknown"),
            ErrorKind::Corrupt => (StatusCode::INTERNAL_SERVER_ERROR, "corrupt"),
            ErrorKind::Forbidden => (StatusCode::FORBIDDEN, "forbidden"),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        };
        Self::new(status, kind, error.message)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = Json(ErrorReply { error: ErrorDetail { kind: self.kind, message: self.message.clone() } });
        let mut response = (self.status, body).into_response();
        if self.status == StatusCode::TOO_MANY_REQUESTS || self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert("retry-after", axum::http::HeaderValue::from_static("1"));
        }
        // The guard of the port counts it.
        response.extensions_mut().insert(self);
        response
    }
}
