//! The options of one request, in headers or query parameters.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use serde::Deserialize;
use slipring_input::{duration, field};
use slipring_node::CallOptions;

use super::failure::Failure;
use super::parameters::Parameters;

/// The options that a request sets. A header counts before the query parameter with the same meaning.
pub struct Options(pub CallOptions);

#[derive(Deserialize)]
struct Given {
    read_acks: Option<u8>,
    write_acks: Option<u8>,
    #[serde(default, deserialize_with = "field::milliseconds")]
    timeout_ms: Option<u64>,
}

impl<S: Sync> FromRequestParts<S> for Options {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let Parameters(given): Parameters<Given> = Parameters::from_request_parts(parts, state).await?;
        let headers = &parts.headers;
        let timeout_ms = milliseconds(headers, "slipring-timeout-ms")?.or(given.timeout_ms);
        Ok(Self(CallOptions {
            read_acks: number(headers, "slipring-read-acks")?.or(given.read_acks),
            write_acks: number(headers, "slipring-write-acks")?.or(given.write_acks),
            deadline: timeout_ms.map(Duration::from_millis),
            stays_here: false,
        }))
    }
}

/// The milliseconds in a header, if the request has the header.
///
/// # Errors
/// If it is neither a number nor a duration.
pub fn milliseconds(headers: &HeaderMap, name: &str) -> Result<Option<u64>, Failure> {
    let read = |value: &HeaderValue| duration::milliseconds(value.to_str().unwrap_or_default());
    headers
        .get(name)
        .map(read)
        .transpose()
        .map_err(|problem| Failure::invalid(format!("the header {name} {problem}")))
}

/// The number in a header, if the request has the header.
///
/// # Errors
/// If it is not a number.
pub fn number<T: std::str::FromStr>(headers: &HeaderMap, name: &str) -> Result<Option<T>, Failure> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(|| Failure::invalid(format!("the header {name} must be a number")))
}
