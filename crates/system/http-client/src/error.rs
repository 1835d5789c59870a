//! The failures of a request, divided by whether it may have taken effect.

use std::time::Duration;

use thiserror::Error;

/// The reason why a request has no response.
#[derive(Debug, Error)]
pub enum NoResponse {
    /// The request was not sent.
    #[error("{0}")]
    NotConnected(String),
    /// The response is late. The request may have taken effect.
    #[error("it did not respond within {0:?}")]
    Late(Duration),
    /// The connection broke, or the response is malformed or too long. The request may have taken effect.
    #[error("{0}")]
    Broken(String),
}
