//! The collector: its address, and requests to it.

use std::str::FromStr;
use std::time::Duration;

use http::{Request, Uri};
use prost::Message;
use slipring_discovery::http::{Limits, send};
use thiserror::Error;

/// The port of collectors for OTLP over HTTP.
const PORT: u16 = 4318;
/// The time limits of one request, and the longest response.
const LIMITS: Limits =
    Limits { connect: Duration::from_secs(2), response: Duration::from_secs(5), response_bytes: 64 * 1024 };

/// The address of a collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collector {
    /// Its name or address, and its port.
    host: String,
    /// The part of the path before `/v1/traces`.
    path: String,
}

/// The text is no URL of a collector.
#[derive(Debug, Error)]
#[error(
    "\"{0}\" must be the URL of an OTLP collector that accepts HTTP without TLS, such as http://127.0.0.1:4318"
)]
pub struct InvalidUrl(String);

impl FromStr for Collector {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let invalid = || InvalidUrl(text.to_owned());
        let url: Uri = text.parse().map_err(|_| invalid())?;
        let host = url.host().filter(|_| url.scheme_str() == Some("http")).ok_or_else(invalid)?;
        let host = format!("{host}:{}", url.port_u16().unwrap_or(PORT));
        Ok(Self { host, path: url.path().trim_end_matches('/').to_owned() })
    }
}

impl Collector {
    /// Sends a message to the collector.
    ///
    /// # Errors
    /// The reason why the collector has not accepted it.
    pub(crate) async fn send(&self, kind: &str, message: &impl Message) -> Result<(), String> {
        let request = Request::post(format!("{}/v1/{kind}", self.path))
            .header("content-type", "application/x-protobuf")
            .body(message.encode_to_vec())
            .map_err(|error| error.to_string())?;
        let response = send(&self.host, request, &LIMITS).await.map_err(|error| error.to_string())?;
        match response.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("it responded with {status}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collector_has_an_http_url() {
        let collector = |text: &str| text.parse::<Collector>().ok().map(|found| (found.host, found.path));
        let found = |host: &str, path: &str| Some((host.to_owned(), path.to_owned()));
        assert_eq!(collector("http://10.0.0.1:99"), found("10.0.0.1:99", ""));
        assert_eq!(collector("http://collector/otlp/"), found("collector:4318", "/otlp"));
        assert_eq!(collector("http://[::1]"), found("[::1]:4318", ""));
        for bad in ["", "collector:4318", "https://collector", "http://", "grpc://collector"] {
            assert_eq!(collector(bad), None, "{bad}");
        }
    }
}
