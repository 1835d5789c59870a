//! The rate limiter, for a program.

use std::time::Duration;

use slipring_model::{BucketId, Error, ErrorKind};
use slipring_node::{CallOptions, Node};
use slipring_service::IntoBytes;

use super::{LIMITER, Question, Rate, Request, Rule, decide};
use crate::target::milliseconds;

/// A rule of the rate limiter, for any number of keys. All nodes and all ports share the counts of a key.
///
/// It is a token bucket that holds the requests of one period, unless you call [`burst`](Self::burst) or [`window`](Self::window).
#[derive(Clone)]
pub struct RateLimiter {
    node: Node,
    bucket: BucketId,
    rate: Rate,
    burst: Option<u64>,
    is_window: bool,
    fails_open: bool,
}

/// The answer of a [`RateLimiter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the requests may not be allowed"]
pub struct LimitDecision {
    /// Whether the rule allows the requests. Only then were they counted.
    pub is_allowed: bool,
    /// The requests that would be allowed now.
    pub remaining: u64,
    /// The time after which the same requests would be allowed. `None` if they are, or never will be.
    pub retry_after: Option<Duration>,
    /// The time after which the whole limit is available again.
    pub reset_after: Duration,
}

/// A limit of `count` requests in each `period`, on a bucket of the rate limiter.
#[must_use]
pub fn limiter_at(node: &Node, bucket: BucketId, count: u64, period: Duration) -> RateLimiter {
    let rate = Rate { count, period_ms: milliseconds(period) };
    RateLimiter { node: node.clone(), bucket, rate, burst: None, is_window: false, fails_open: false }
}

impl RateLimiter {
    /// The same rate, with at most `burst` requests at once.
    #[must_use]
    pub fn burst(self, burst: u64) -> Self {
        Self { burst: Some(burst), ..self }
    }

    /// The same rate as a sliding window: no span of one period has more requests than its count. A window has no burst.
    #[must_use]
    pub fn window(self) -> Self {
        Self { is_window: true, ..self }
    }

    /// The same rule, but without a quorum one replica decides. If none answers, the requests pass uncounted.
    #[must_use]
    pub fn fail_open(self) -> Self {
        Self { fails_open: true, ..self }
    }

    /// Counts requests for a key, if the rule allows all of them. With 0, it only reads the state of the key.
    ///
    /// # Errors
    /// `Invalid` if a number of the rule is 0, if a window has a burst, or if the key does not have 1 to 4096 bytes. Unless the limiter
    /// [fails open](Self::fail_open), `Unavailable` or `OutcomeUnknown` if too few replicas answer.
    pub async fn take(&self, key: impl IntoBytes, count: u64) -> Result<LimitDecision, Error> {
        let rule = Rule::new(self.rate, self.burst, self.is_window)
            .map_err(|problem| Error::new(ErrorKind::Invalid, problem))?;
        let question = Question {
            bucket: self.bucket,
            key: key.into_bytes(),
            rule,
            count: i64::try_from(count).unwrap_or(i64::MAX),
            fails_open: self.fails_open,
            timeout: None,
        };
        let verdict = decide(&self.node, question).await?.verdict;
        Ok(LimitDecision {
            is_allowed: verdict.is_allowed,
            remaining: verdict.remaining,
            retry_after: verdict.retry_after_ms.map(Duration::from_millis),
            reset_after: Duration::from_millis(verdict.reset_after_ms),
        })
    }

    /// Forgets all requests of a key, under any rule.
    ///
    /// # Errors
    /// `Unavailable` or `OutcomeUnknown` if too few replicas answer.
    pub async fn reset(&self, key: impl IntoBytes) -> Result<(), Error> {
        let options = CallOptions::default();
        self.node
            .call_shared(&LIMITER, self.bucket, key.into_bytes(), Request::Reset, options)
            .await
            .map(drop)
    }
}

impl std::fmt::Debug for RateLimiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RateLimiter").field("rate", &self.rate).finish_non_exhaustive()
    }
}
