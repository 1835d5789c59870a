//! Leases: clients compete for a lock, a message of a queue and keys with a TTL, and never release them.
//!
//! Rules, by the true time of the simulation: two grants are at least a lease apart, and a lease is not held long after its end.

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_coordination::lock::{self as lock, LOCKS};
use slipring_node::{Builder, CallOptions, Node};
use slipring_queue::{self as queue, Outgoing, QUEUES};

use crate::check::no_late_write::REQUEST_TIMEOUT_MS;
use crate::guest::{BUCKET, GuestClient};
use crate::journal::EPOCH_MS;
use crate::violation::Violation;
use crate::workload::redis::Redis;

const KINDS: [Kind; 5] = [Kind::Lock, Kind::Message, Kind::Ttl, Kind::Script, Kind::Deadline];
const SCRIPT: &str = "return redis.call('SET', KEYS[1], 'held', 'NX', 'PX', ARGV[1])";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Lock,
    Message,
    /// A TTL that the client's node turns into a deadline.
    Ttl,
    /// A TTL that the leader turns into a deadline.
    Script,
    /// An absolute deadline by the true time.
    Deadline,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    kind: Kind,
    asked_ms: u64,
    /// The request did not run after this time.
    ended_ms: u64,
    /// `None` if the client has no answer.
    is_granted: Option<bool>,
}

/// The leases of one run. All have the same length.
pub(super) struct Leases {
    lease_ms: u64,
    attempts: Mutex<Vec<Attempt>>,
}

impl Leases {
    pub(super) fn new(lease_ms: u64) -> Self {
        Self { lease_ms, attempts: Mutex::default() }
    }

    pub(super) fn install(builder: Builder) -> Builder {
        builder.service(&LOCKS).service(&QUEUES)
    }

    /// Tries to get one lease of any kind.
    pub(super) async fn try_any(&self, client: &mut GuestClient, redis: &mut Redis) {
        let kind = client.rng.choice(KINDS).expect("there are kinds");
        if kind == Kind::Message && !send_once(&client.node).await {
            return;
        }
        let asked_ms = client.journal.now_ms();
        let mut attempt =
            Attempt { kind, asked_ms, ended_ms: asked_ms + REQUEST_TIMEOUT_MS, is_granted: None };
        // The client may die before its answer.
        let place = self.attempts();
        self.attempts.lock().push(attempt);
        attempt.is_granted = self.ask(attempt, &client.node, redis).await;
        let Some(is_granted) = attempt.is_granted else { return };
        attempt.ended_ms = client.journal.now_ms();
        *self.attempts.lock().get_mut(place).expect("attempts stay") = attempt;
        if is_granted {
            client.journal.note(format_args!("{} gets a lease: {attempt:?}", client.name));
            client.journal.count("leases granted", 1);
        }
    }

    async fn ask(&self, attempt: Attempt, node: &Node, redis: &mut Redis) -> Option<bool> {
        let lease_ms = self.lease_ms;
        let ttl = lease_ms.to_string();
        let deadline = (EPOCH_MS + attempt.asked_ms + lease_ms).to_string();
        let words: &[&str] = match attempt.kind {
            Kind::Lock => {
                let request = lock::Request::Acquire { ttl_ms: lease_ms, holder: String::new() };
                let response =
                    node.call(&LOCKS, BUCKET, "lease-lock".into(), request, CallOptions::default());
                return Some(matches!(response.await.ok()?, lock::Response::Acquired { .. }));
            }
            Kind::Message => {
                let response =
                    ask_queue(node, queue::Request::Receive { count: 1, lease_ms, is_dead: false }).await?;
                return Some(
                    matches!(response, queue::Response::Received { messages, .. } if !messages.is_empty()),
                );
            }
            Kind::Ttl => &["SET", "lease-ttl", "held", "NX", "PX", &ttl],
            Kind::Script => &["EVAL", SCRIPT, "1", "lease-script", &ttl],
            Kind::Deadline => &["SET", "lease-deadline", "held", "NX", "PXAT", &deadline],
        };
        Some(redis.ask_any(BUCKET, words).await?.ok()? == ["OK"])
    }

    pub(super) fn attempts(&self) -> usize {
        self.attempts.lock().len()
    }

    /// Whether each kind was granted to a request that was sent at this time or later.
    pub(super) fn are_granted_since(&self, since_ms: u64) -> bool {
        let attempts = self.attempts.lock();
        let later = || attempts.iter().rev().take_while(|attempt| attempt.asked_ms >= since_ms);
        KINDS
            .iter()
            .all(|kind| later().any(|attempt| attempt.kind == *kind && attempt.is_granted == Some(true)))
    }

    /// Checks the grants before `until_ms`. A lease may lose 0.5 %, and the error with which nodes read each other's clocks.
    pub(super) fn check_not_early(&self, until_ms: u64, error_ms: u64) -> Result<(), Violation> {
        let least_ms = (self.lease_ms - self.lease_ms / 200).saturating_sub(error_ms);
        let mut grants = self.attempts.lock().clone();
        grants.retain(|attempt| attempt.is_granted == Some(true) && attempt.ended_ms < until_ms);
        let may_follow = |first: &Attempt, second: &Attempt| first.asked_ms + least_ms <= second.ended_ms;
        while let Some(one) = grants.pop() {
            let overlaps = |other: &&Attempt| {
                other.kind == one.kind && !may_follow(other, &one) && !may_follow(&one, other)
            };
            if let Some(other) = grants.iter().find(overlaps) {
                let story = format!("a lease of {} ms has two holders: {other:?} and {one:?}", self.lease_ms);
                return Err(Violation::new("early_lease", story));
            }
        }
        Ok(())
    }

    /// Checks that no lease was still held `late_ms` after its end.
    pub(super) fn check_not_late(&self, late_ms: u64) -> Result<(), Violation> {
        let attempts = self.attempts.lock();
        let (denials, grants): (Vec<&Attempt>, Vec<&Attempt>) =
            attempts.iter().partition(|attempt| attempt.is_granted == Some(false));
        for denial in denials {
            let explains = |grant: &&Attempt| {
                grant.kind == denial.kind
                    && grant.asked_ms <= denial.ended_ms
                    && denial.asked_ms <= grant.ended_ms + self.lease_ms + late_ms
            };
            if !grants.iter().any(explains) {
                let story = format!("all leases had ended over {late_ms} ms before {denial:?}");
                return Err(Violation::new("late_lease", story));
            }
        }
        Ok(())
    }
}

/// Returns whether the queue has its only message. Its id keeps a second one out.
async fn send_once(node: &Node) -> bool {
    let message = Outgoing {
        id: "job".to_owned(),
        keeps_id: true,
        body: Bytes::new(),
        delay_ms: 0,
        attempts: u32::MAX,
    };
    matches!(ask_queue(node, queue::Request::Send(vec![message])).await, Some(queue::Response::Sent(_)))
}

async fn ask_queue(node: &Node, request: queue::Request) -> Option<queue::Response> {
    node.call(&QUEUES, BUCKET, "lease-queue".into(), request, CallOptions::default()).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_a_grant(at_ms: u64, is_granted: bool) -> Leases {
        let first = Attempt { kind: Kind::Lock, asked_ms: 0, ended_ms: 10, is_granted: Some(true) };
        let second = Attempt { asked_ms: at_ms, ended_ms: at_ms, is_granted: Some(is_granted), ..first };
        Leases { lease_ms: 1_000, attempts: Mutex::new(vec![first, second]) }
    }

    #[test]
    fn early_and_late_ends_are_found_at_their_limits() {
        assert!(after_a_grant(995, true).check_not_early(u64::MAX, 0).is_ok());
        assert!(after_a_grant(994, true).check_not_early(u64::MAX, 0).is_err());
        assert!(after_a_grant(1_110, false).check_not_late(100).is_ok());
        assert!(after_a_grant(1_111, false).check_not_late(100).is_err());
    }
}
