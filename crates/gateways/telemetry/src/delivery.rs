//! Delivers one message: repeats it after a passing failure, until its time is over.
//!
//! Invariant: no request is sent before the time that the collector has asked for, also none with a later message.
//! Source: the OTLP specification, "OTLP/HTTP Response".

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::Response;
use http::header::RETRY_AFTER;
use prost::Message;
use slipring_model::Backoff;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::config::Target;
use crate::connection::Connection;
use crate::incident::Incident;
use crate::messages::{Accepted, Refused};

/// The first and the longest pause between two attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
/// The longest pause that a collector can ask for.
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// The statuses after which a request is repeated.
const PASSING: [u16; 4] = [429, 502, 503, 504];

/// The sender of one signal.
pub(crate) struct Delivery {
    connection: Connection,
    backoff: Backoff,
    not_before: Instant,
}

impl Delivery {
    pub(crate) fn new(target: Target) -> Self {
        Self { connection: Connection::new(target), backoff: BACKOFF, not_before: Instant::now() }
    }

    /// Sends a message. Returns the number of its items that the collector has dropped, or `None` if it has none of them.
    pub(crate) async fn send(&mut self, message: &impl Message) -> Option<u64> {
        let body = self.connection.body(message.encode_to_vec());
        let (url, deadline) =
            (self.connection.target.url.clone(), Instant::now() + self.connection.target.timeout);
        let mut failure = "it has failed before, and its pause is not over".to_owned();
        while self.not_before < deadline {
            sleep_until(self.not_before).await;
            let mut asked = Duration::ZERO;
            failure = match timeout_at(deadline, self.connection.post(body.clone())).await {
                Ok(Ok(response)) if PASSING.contains(&response.status().as_u16()) => {
                    asked = asked_pause(&response, SystemTime::now()).unwrap_or_default();
                    reason(&response)
                }
                Ok(Ok(response)) => return self.settle(&response),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "it does not respond".to_owned(),
            };
            // The random part keeps the nodes of a cluster from returning at the same moment.
            self.not_before =
                Instant::now() + asked.max(self.backoff.next_delay().mul_f64(0.5 + fastrand::f64()));
            if self.not_before < deadline {
                Incident::Repeated.note(format_args!("{url}: {failure}"));
            }
        }
        Incident::GivenUp.note(format_args!("{url}: {failure}"));
        None
    }

    /// Reads a final response.
    fn settle(&mut self, response: &Response<Bytes>) -> Option<u64> {
        self.backoff.reset();
        let url = &self.connection.target.url;
        if !response.status().is_success() {
            Incident::Refused.note(format_args!("{url}: {}", reason(response)));
            return None;
        }
        let partial =
            Accepted::decode(response.body().clone()).unwrap_or_default().partial.unwrap_or_default();
        if partial.rejected > 0 || !partial.message.is_empty() {
            Incident::Partial.note(format_args!("{url}: {} items: {}", partial.rejected, partial.message));
        }
        Some(partial.rejected.try_into().unwrap_or(0))
    }
}

fn reason(response: &Response<Bytes>) -> String {
    let Refused { message } = Refused::decode(response.body().clone()).unwrap_or_default();
    format!("{} {message}", response.status()).trim_end().to_owned()
}

/// The pause in `Retry-After`, which has seconds or a date.
fn asked_pause(response: &Response<Bytes>, now: SystemTime) -> Option<Duration> {
    let text = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
    Some(text.parse().ok().map(Duration::from_secs).or_else(until_date)?.min(ASKED_PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_seconds_or_a_date() {
        let cases = [
            ("7", Some(7)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
            ("99999999999", Some(3_600)),
            ("-1", None),
        ];
        for (text, seconds) in cases {
            let response =
                Response::builder().header(RETRY_AFTER, text).body(Bytes::new()).expect("a response");
            assert_eq!(
                asked_pause(&response, SystemTime::UNIX_EPOCH),
                seconds.map(Duration::from_secs),
                "{text}"
            );
        }
    }
}
