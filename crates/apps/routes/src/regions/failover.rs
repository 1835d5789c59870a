//! The way of one request over a list of addresses: first to the nearest node, and after a failure to the nearest of the others.
//!
//! Invariant: a write of unknown outcome goes to another node only if it has an id, and no later rejection hides that outcome.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::Value;
use slipring_model::ClusterId;
use tokio::time::{Instant, timeout_at};

use super::choice::{Choice, Health, as_near_as};

/// The time in which a node must answer a probe.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a request does, which decides whether it may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing.
    Read,
    /// It would take effect again.
    Write,
    /// It has an id by which all clusters recognize it, as a request for a unique name does.
    IdempotentWrite,
}

/// The end of a request on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The node has run the request.
    Done,
    /// The node has rejected the request or its login, without effect.
    Rejected,
    /// The node could not be reached or could not serve, and the request had no effect.
    Unavailable,
    /// The request may have taken effect.
    Unknown,
}

impl Outcome {
    /// The meaning of an HTTP response.
    #[must_use]
    pub fn of_response(status: u16, body: &[u8]) -> Self {
        match status {
            400..500 if status != 409 => Self::Rejected,
            ..500 => Self::Done,
            // A proxy may send 503 after it has passed the request on.
            503 if matches!(error_field(body, "kind").as_deref(), Some("unavailable" | "overloaded")) => {
                Self::Unavailable
            }
            _ => Self::Unknown,
        }
    }
}

/// The attempts of one request. `R` is the caller's form of a result.
pub struct Failover<R> {
    effect: Effect,
    remaining: Vec<usize>,
    /// The first attempt to write whose outcome is unknown.
    unknown: Option<R>,
}

impl<R> Failover<R> {
    /// Begins a request that may use the given number of addresses.
    #[must_use]
    pub fn new(effect: Effect, addresses: usize) -> Self {
        Self { effect, remaining: (0..addresses).collect(), unknown: None }
    }

    /// The indexes of the addresses that were not tried.
    #[must_use]
    pub fn remaining(&self) -> &[usize] {
        &self.remaining
    }

    /// Records an attempt. Returns the result of the request, or `None` if the caller must try one of [`Self::remaining`].
    pub fn record(&mut self, address: usize, outcome: Outcome, result: R) -> Option<R> {
        self.remaining.retain(|other| *other != address);
        let is_final = match outcome {
            Outcome::Done => true,
            Outcome::Rejected => self.unknown.is_none(),
            Outcome::Unavailable => false,
            Outcome::Unknown => self.effect == Effect::Write,
        };
        if is_final {
            return Some(result);
        }
        if self.remaining.is_empty() {
            return self.unknown.take().or(Some(result));
        }
        if outcome == Outcome::Unknown && self.effect != Effect::Read {
            self.unknown.get_or_insert(result);
        }
        None
    }
}

/// Probes addresses at once, and returns the first of the nearest. `probe` gives the status of `/readyz`, if the node answers.
///
/// If no node answers, the result is the first address, whose request will tell the reason.
pub async fn nearest<F: Future<Output = Option<u16>>>(
    addresses: &[usize],
    probe: impl Fn(usize) -> F,
) -> Option<usize> {
    if let [only] = addresses {
        return Some(*only);
    }
    let began = Instant::now();
    let mut choice = Choice::default();
    let mut probes = FuturesUnordered::new();
    for &address in addresses {
        // Clusters matter only from the second selection on.
        choice.insert(began.into_std(), address, ClusterId::default());
        let status = probe(address);
        probes.push(async move { (address, status.await) });
    }
    let mut deadline = began + PROBE_TIMEOUT;
    while let Ok(Some((address, status))) = timeout_at(deadline, probes.next()).await {
        let Some(status) = status else { continue };
        let rtt = began.elapsed();
        let health = if status == 200 { Health::Ready } else { Health::Unready };
        choice.record(Instant::now().into_std(), &address, health, Some(rtt));
        if health == Health::Ready {
            deadline = deadline.min(began + as_near_as(rtt));
            if addresses.first() == Some(&address) {
                break;
            }
        }
    }
    choice.select(Instant::now().into_std()).or(addresses.first()).copied()
}

/// A field of the error in the body of a node's response.
pub(super) fn error_field(body: &[u8], field: &str) -> Option<String> {
    let body: Value = serde_json::from_slice(body).ok()?;
    Some(body.get("error")?.get(field)?.as_str()?.to_owned())
}
