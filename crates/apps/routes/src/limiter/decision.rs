//! The decision on requests, also while too few replicas can be reached.
//!
//! Each replica counts the requests that it admits alone, so together they admit at most the rule once per copy.

use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_node::{CallOptions, Node};
use slipring_tasks::warn_limited;

use super::{LIMITER, Request, Response, Rule, Verdict};

/// A question to the rate limiter.
#[derive(Clone, Debug)]
pub struct Question {
    /// The bucket.
    pub bucket: BucketId,
    /// The key, with 1 to 4096 bytes.
    pub key: Bytes,
    /// The rule.
    pub rule: Rule,
    /// The number of requests, as in [`Request::Take`].
    pub count: i64,
    /// Whether requests pass if too few replicas can be reached.
    pub fails_open: bool,
    /// The time limit. The limit of the node applies as well.
    pub timeout: Option<Duration>,
}

/// The answer to a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The verdict.
    pub verdict: Verdict,
    /// The replicas that took part.
    pub decided_by: DecidedBy,
    /// The most requests beyond the rule that can pass in one period while nodes fail. `None` if there is no bound.
    pub over_admission_max: Option<u64>,
}

/// The replicas that took part in a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecidedBy {
    /// A quorum: the decision includes every request that was answered before.
    Quorum,
    /// One replica, by its own copy.
    OneReplica,
    /// None has answered in time.
    NoReplica,
}

/// Asks the rate limiter.
///
/// # Errors
/// `Invalid`: the key has a wrong length, or windows of too many lengths. If the question does not fail open, also those of
/// [`Node::call`].
pub async fn decide(node: &Node, question: Question) -> Result<Decision, Error> {
    let Question { bucket, key, rule, count, fails_open, timeout } = question;
    if !(1..=limits::KEY_BYTES_MAX).contains(&key.len()) {
        return Err(Error::new(ErrorKind::Invalid, "the key must have 1 to 4096 bytes; nothing was counted"));
    }
    let copies = node.preference_list(bucket, &key);
    let bound = rule.most().saturating_mul(copies.len().max(1) as u64 - 1);
    let take = async |count, options| {
        verdict(node.call(&LIMITER, bucket, key.clone(), Request::Take { rule, count }, options).await?)
    };
    // A question that fails open has a second attempt within the same time.
    let deadline = if fails_open { timeout.map(|timeout| timeout / 2) } else { timeout };
    let by_quorum = CallOptions { deadline, ..CallOptions::default() };
    let (verdict, decided_by, over_admission_max) = match take(count, by_quorum).await {
        Ok(verdict) => (verdict, DecidedBy::Quorum, Some(bound)),
        Err(error) if !fails_open || !passes(&error) => return Err(error),
        Err(error) => {
            // The first attempt may have counted. Requests must not be returned twice.
            let is_unknown = error.kind == ErrorKind::OutcomeUnknown;
            let count = if is_unknown { count.max(0) } else { count };
            // The other replicas may be silent, so this node uses its own copy if it has one.
            let stays_here = copies.contains(&node.id());
            let alone = CallOptions { read_acks: Some(1), write_acks: Some(1), deadline, stays_here };
            match take(count, alone).await {
                Ok(verdict) => (verdict, DecidedBy::OneReplica, Some(bound)),
                // A refusal of the second attempt says nothing about the first.
                Err(second) if !passes(&second) => return Err(if is_unknown { error } else { second }),
                Err(_) => (uncounted(&rule), DecidedBy::NoReplica, None),
            }
        }
    };
    let decision = Decision { verdict, decided_by, over_admission_max };
    if count > 0 {
        report(node, &rule, &decision);
    }
    Ok(decision)
}

/// Counts a decision on requests. The log does not show the key, which often names a person.
fn report(node: &Node, rule: &Rule, decision: &Decision) {
    let Rule { count, period_ms, .. } = *rule;
    let result = if decision.decided_by == DecidedBy::NoReplica {
        warn_limited!(
            count,
            period_ms,
            "requests pass a limit uncounted, because no replica answers in time"
        );
        "uncounted"
    } else if decision.verdict.is_allowed {
        "within"
    } else {
        warn_limited!(count, period_ms, "requests are over their limit");
        "over"
    };
    let help = "Decisions of the rate limiter on requests with their own rule, over HTTP and gRPC";
    let decisions: Family<[(&str, &str); 1], Counter> = node.metric("limit_decisions", help);
    decisions.get_or_create(&[("result", result)]).inc();
}

/// Whether too few replicas have answered. A node with too many requests is no such case, or a flood would lift all limits.
fn passes(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown)
}

pub(crate) fn verdict(response: Response) -> Result<Verdict, Error> {
    match response {
        Response::Judged(verdict) => Ok(verdict),
        Response::TooManyWindows => {
            let message =
                "the key already has windows of 8 other lengths; nothing was counted, use another key";
            Err(Error::new(ErrorKind::Invalid, message))
        }
        Response::Reset => Err(Error::new(
            ErrorKind::Internal,
            "the limiter gave a response of the wrong kind; please report this bug",
        )),
    }
}

fn uncounted(rule: &Rule) -> Verdict {
    Verdict { is_allowed: true, limit: rule.limit(), remaining: 0, retry_after_ms: None, reset_after_ms: 0 }
}
