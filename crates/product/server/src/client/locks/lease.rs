//! The lease of `slipring lock`, and the thread that renews it.
//!
//! A renewal begins after a quarter of the lease. If none has succeeded after three quarters, the program is asked to stop. It
//! is killed after seven eighths, so the last eighth allows for clocks that run at different speeds.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use serde_json::json;

use super::super::Client;

/// The delay after a request that has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The time during which a release is repeated. It outlasts an election.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(5);

/// A lease on a lock.
#[derive(Clone)]
pub(super) struct Lease {
    client: Arc<Client>,
    /// The path of the lock, with a query.
    path: String,
    pub(super) token: u64,
    ttl: Duration,
}

/// The outcome of one renewal.
pub(super) enum Renewal {
    /// The lease counts from this time, or from a later one.
    Done(Instant),
    /// Another renewal may succeed.
    Failed(String),
    /// The lease has ended.
    Lost(String),
}

impl Lease {
    pub(super) fn new(client: &Client, path: String, token: u64, ttl: Duration) -> Self {
        // A request that hangs must leave time for another one.
        let port = client.port.with_timeout(|usual| usual.min((ttl / 4).max(Duration::from_secs(1))));
        Self { client: Arc::new(Client { port, is_json: false }), path, token, ttl }
    }

    /// The time from one renewal to the next.
    pub(super) fn interval(&self) -> Duration {
        self.ttl / 4
    }

    /// The time after a renewal during which the program may run.
    pub(super) fn safe_time(&self) -> Duration {
        self.ttl * 3 / 4
    }

    /// The time after a renewal at which the program is killed.
    pub(super) fn guarded_time(&self) -> Duration {
        self.safe_time() + self.grace()
    }

    /// The time that the program has to stop.
    pub(super) fn grace(&self) -> Duration {
        self.ttl / 8
    }

    /// Renews the lease in a thread, until it is lost or `report` returns `false`. The lease counts from `since`.
    pub(super) fn keep(&self, since: Instant, report: impl Fn(Renewal) -> bool + Send + 'static) {
        let lease = self.clone();
        thread::spawn(move || {
            let mut next = since + lease.interval();
            loop {
                thread::sleep(next.saturating_duration_since(Instant::now()));
                let renewal = lease.renew();
                let is_lost = matches!(renewal, Renewal::Lost(_));
                next = if let Renewal::Done(sent) = renewal {
                    sent + lease.interval()
                } else {
                    Instant::now() + RETRY_DELAY
                };
                if !report(renewal) || is_lost {
                    return;
                }
            }
        });
    }

    /// Renews the lease before the program starts. Returns the time from which it counts.
    pub(super) fn renew_soon(&self) -> anyhow::Result<Instant> {
        let began = Instant::now();
        loop {
            let reason = match self.renew() {
                Renewal::Done(sent) if sent.elapsed() < self.safe_time() => return Ok(sent),
                Renewal::Done(_) | Renewal::Failed(_) if began.elapsed() < self.ttl => None,
                Renewal::Done(_) => Some("the node answers too slowly; raise --ttl".to_owned()),
                Renewal::Failed(reason) | Renewal::Lost(reason) => Some(reason),
            };
            if let Some(reason) = reason {
                bail!("the lock was lost before the command began: {reason}");
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Frees the lock. Repeats the request after a failure, because waiters would otherwise lose the rest of the lease.
    pub(super) fn release(&self) -> anyhow::Result<()> {
        let (began, path) = (Instant::now(), format!("{}&token={}", self.path, self.token));
        let mut is_repeated = false;
        loop {
            match self.client.ask("DELETE", &path, None) {
                // An earlier request may have freed the lock.
                Ok(answer) if answer.status == 409 && is_repeated => return Ok(()),
                Ok(answer) if answer.status < 500 => return answer.json().map(drop),
                failed if began.elapsed() > RELEASE_TIME_MAX.min(self.ttl) => {
                    return failed?.json().map(drop);
                }
                _ => is_repeated = true,
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    fn renew(&self) -> Renewal {
        let (sent, request) =
            (Instant::now(), json!({ "token": self.token, "ttl_ms": self.ttl.as_millis() as u64 }));
        match self.client.ask_with_json("PUT", &self.path, request.to_string().as_bytes()) {
            Ok(answer) if answer.status == 200 => Renewal::Done(sent),
            Ok(answer) if matches!(answer.status, 404 | 409) => Renewal::Lost(answer.error()),
            Ok(answer) => Renewal::Failed(answer.error()),
            Err(error) => Renewal::Failed(format!("{error:#}")),
        }
    }
}
