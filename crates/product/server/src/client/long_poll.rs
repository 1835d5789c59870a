//! Requests on locks and queues: their bucket, and a wait of any length as a series of requests.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Answer, Client, escape};

/// The longest wait of one request. A node that hangs is noticed after it.
const POLL: Duration = Duration::from_secs(60);

/// The query that names a bucket. Without one, the node uses the service's own.
pub(super) fn query(bucket: Option<&str>) -> String {
    bucket.map_or_else(|| "?".to_owned(), |bucket| format!("?bucket={}", escape(bucket)))
}

impl Client {
    /// Posts `body` with a field `wait_ms`, until `is_final` holds or `wait_ms` has passed. `None` waits without a limit.
    ///
    /// Returns the last answer, and the time at which its request was sent.
    pub(super) fn long_poll(
        &self,
        (path, mut body): (&str, Value),
        wait_ms: Option<u64>,
        is_final: impl Fn(&Answer) -> bool,
    ) -> anyhow::Result<(Answer, Instant)> {
        let began = Instant::now();
        let mut left = wait_ms.map_or(Duration::MAX, Duration::from_millis);
        let wait = left;
        loop {
            let (sent, poll) = (Instant::now(), left.min(POLL));
            if let Some(fields) = body.as_object_mut() {
                fields.insert("wait_ms".to_owned(), (poll.as_millis() as u64).into());
            }
            let patient = Self { port: self.port.with_timeout(|usual| usual + poll), is_json: self.is_json };
            let answer = patient.ask("POST", path, Some(body.to_string().as_bytes()))?;
            if is_final(&answer) || left <= POLL {
                return Ok((answer, sent));
            }
            left = wait.saturating_sub(began.elapsed());
        }
    }
}
