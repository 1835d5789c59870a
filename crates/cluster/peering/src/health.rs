//! Health of the data path: which peers refuse requests, answer late or never answer. Gossip has no influence on it.
//!
//! This node forwards requests to peers that coordinate them. A strike against such a peer is a late answer, no answer,
//! or a refusal while another peer succeeds. The peer's disk may have failed, or the peer may reach no other node.
//!
//! After a few strikes in a row, this node avoids the peer as coordinator for a while. If the peer fails again after
//! that, the time grows. The peer stays a replica and is asked as one. It still coordinates if no other node is left.
//!
//! Invariant: one answer in time clears the peer, unless it has announced that it stops.
//! Source: Dean, Barroso, "The Tail at Scale" (2013), latency-induced probation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{Backoff, Moment, NodeId};

/// The number of strikes in a row after which a peer is avoided.
const STRIKES: u32 = 3;
/// The first and the longest time for which a peer is avoided.
const AVOIDED: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// An answer is late if it takes the request timeout divided by this number, or longer.
const LATE_DIVISOR: u32 = 4;

/// The outcome of a request that was forwarded to a peer.
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    /// The peer did the work, or the client caused the error.
    Given {
        /// The time until the answer.
        after: Duration,
    },
    /// The peer could do nothing and changed nothing, but another peer succeeded.
    Refused,
    /// The peer did not answer before the deadline.
    None {
        /// The time that the peer had.
        after: Duration,
    },
}

impl Outcome {
    /// Whether the outcome counts against the peer. An answer that takes `late` or longer does. If the peer had less
    /// time than `late`, a missing answer proves nothing, and the result is `None`.
    fn is_failing(self, late: Duration) -> Option<bool> {
        match self {
            Self::Given { after } => Some(after >= late),
            Self::Refused => Some(true),
            Self::None { after } => (after >= late).then_some(true),
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    strikes: u32,
    /// The time until which the peer is avoided, and the length of its next probation.
    probation: Option<(Moment, Backoff)>,
    /// Whether the peer has announced that it stops.
    is_stopping: bool,
}

/// The records of peers. A peer that answers in time has none.
#[derive(Default)]
pub struct Health {
    records: Mutex<BTreeMap<NodeId, Record>>,
    /// Whether there are any records. Most requests check only this.
    is_noting: AtomicBool,
}

impl Health {
    /// Removes the record of a peer, because the peer answered in time.
    fn mended(&self, peer: NodeId) {
        self.remove(peer, |record| !record.is_stopping);
    }

    /// Avoids a peer that has announced that it stops, until it disconnects.
    pub fn stops(&self, peer: NodeId, now: Moment) {
        let probation = Some((now.after(AVOIDED.1), Backoff::new(AVOIDED.1, AVOIDED.1)));
        self.records.lock().insert(peer, Record { strikes: 0, probation, is_stopping: true });
        self.is_noting.store(true, Ordering::Release);
    }

    /// Forgets that a peer stops, so its next start may coordinate at once.
    pub(crate) fn disconnected(&self, peer: NodeId) {
        self.remove(peer, |record| record.is_stopping);
    }

    fn remove(&self, peer: NodeId, is_over: fn(&Record) -> bool) {
        if self.has_records() {
            let mut records = self.records.lock();
            records.retain(|node, record| *node != peer || !is_over(record));
            self.is_noting.store(!records.is_empty(), Ordering::Release);
        }
    }

    /// Records a strike: a peer answered late or never, or refused. Returns whether the peer is avoided from now on.
    fn strike(&self, peer: NodeId, now: Moment) -> bool {
        let mut records = self.records.lock();
        let record = records.entry(peer).or_default();
        self.is_noting.store(true, Ordering::Release);
        if record.probation.is_some_and(|(until, _)| now < until) {
            // Requests that were already under way prove nothing new.
            return false;
        }
        record.strikes = record.strikes.saturating_add(1);
        if record.strikes < STRIKES {
            return false;
        }
        let mut backoff = record.probation.map_or(Backoff::new(AVOIDED.0, AVOIDED.1), |(_, backoff)| backoff);
        let until = now.after(backoff.next_delay());
        record.probation = Some((until, backoff));
        true
    }

    /// Records the outcome of a request that was forwarded to a peer. `timeout` is the timeout of all requests. Returns
    /// whether other nodes coordinate in the peer's place from now on.
    pub fn judge(&self, peer: NodeId, outcome: Outcome, now: Moment, timeout: Duration) -> bool {
        match outcome.is_failing(timeout / LATE_DIVISOR) {
            Some(false) => self.mended(peer),
            Some(true) => return self.strike(peer, now),
            None => {}
        }
        false
    }

    /// Whether any peer has a record.
    pub(crate) fn has_records(&self) -> bool {
        self.is_noting.load(Ordering::Acquire)
    }

    /// Whether other nodes currently coordinate in a peer's place.
    #[must_use]
    pub fn is_avoided(&self, peer: NodeId, now: Moment) -> bool {
        self.has_records()
            && self
                .records
                .lock()
                .get(&peer)
                .is_some_and(|record| record.probation.is_some_and(|(until, _)| now < until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId([1; 32]);

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000)
    }

    fn strike_all(health: &Health, ms: u64) -> bool {
        (0..STRIKES).any(|_| health.strike(PEER, at(ms)))
    }

    #[test]
    fn peer_is_avoided_after_strikes_until_it_answers_in_time() {
        let health = Health::default();
        assert!(!health.strike(PEER, at(0)) && !health.strike(PEER, at(1)));
        health.mended(PEER);
        assert!(!health.strike(PEER, at(2)) && !health.strike(PEER, at(3)));
        assert!(!health.is_avoided(PEER, at(3)));
        assert!(health.strike(PEER, at(4)));
        assert!(health.is_avoided(PEER, at(5)) && !health.is_avoided(NodeId([2; 32]), at(5)));
        health.mended(PEER);
        assert!(!health.is_avoided(PEER, at(5)));
    }

    #[test]
    fn refusals_and_late_answers_fail_and_short_deadlines_do_not() {
        let (late, soon) = (Duration::from_millis(500), Duration::from_millis(499));
        let judged = |outcome: Outcome| outcome.is_failing(late);
        assert_eq!(judged(Outcome::Given { after: soon }), Some(false));
        assert_eq!(judged(Outcome::Given { after: late }), Some(true));
        assert_eq!(judged(Outcome::Refused), Some(true));
        assert_eq!(
            (judged(Outcome::None { after: soon }), judged(Outcome::None { after: late })),
            (None, Some(true))
        );
    }

    #[test]
    fn failing_peer_is_avoided_for_longer_each_time_up_to_a_limit() {
        let health = Health::default();
        assert!(strike_all(&health, 0));
        assert!(!strike_all(&health, 999), "requests that were under way do not count again");
        assert!(!health.is_avoided(PEER, at(1_000)), "it is tried again");
        assert!(health.strike(PEER, at(1_000)), "and one strike is enough now");
        assert!(health.is_avoided(PEER, at(2_999)) && !health.is_avoided(PEER, at(3_000)));
        for _ in 0..10 {
            health.strike(PEER, at(1_000_000));
            health.strike(PEER, at(2_000_000));
        }
        assert!(!health.is_avoided(PEER, at(2_030_000)));
    }
}
