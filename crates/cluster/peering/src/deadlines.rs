//! Deadlines on the clocks of peers, so that a write does not gain the time that it waits on its way.
//!
//! A peer reports its monotonic clock in each reading of its wall clock. The report is old when it arrives, so the peer's clock
//! has at least this value. A deadline that is counted from there ends no later on the peer than on this node.
//!
//! Invariant: no wall clock is involved, and a late report can only shorten a deadline.
//! Source: Cristian, "Probabilistic Clock Synchronization" (1989), the lower bound of a reading.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{Error, Moment, NodeId};
use slipring_wire::{Reply, Request};

use crate::peering::Peering;

/// A peer's monotonic clock may run slower than this node's by one part in this many.
const DRIFT_SHARE: u32 = 100;
/// An older report would shorten deadlines noticeably, so the peer is asked again.
const AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct Report {
    heard: Moment,
    uptime: Moment,
}

impl Report {
    /// The least time on the peer's clock at a later moment of this node.
    fn at(self, moment: Moment) -> Moment {
        let passed = moment.since(self.heard);
        self.uptime.after(passed.saturating_sub(passed / DRIFT_SHARE))
    }
}

/// The best report of each connected peer.
#[derive(Default)]
pub(crate) struct PeerClocks(Mutex<BTreeMap<NodeId, Report>>);

impl PeerClocks {
    fn note(&self, peer: NodeId, uptime: Moment, now: Moment) {
        let mut reports = self.0.lock();
        // A report that was slow on its way says less than an earlier one.
        let known = reports.get(&peer).map_or(uptime, |report| report.at(now));
        reports.insert(peer, Report { heard: now, uptime: uptime.max(known) });
    }

    /// Forgets a peer. On its next connection it may be another process, with another clock.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    fn translate(&self, peer: NodeId, deadline: Moment, now: Moment) -> Option<Moment> {
        let report = self.0.lock().get(&peer).copied();
        report.filter(|report| now.since(report.heard) < AGE_MAX).map(|report| report.at(deadline))
    }
}

impl Peering {
    /// A deadline on the clock of a peer. `None` if the peer has not reported its clock recently.
    #[must_use]
    pub fn known_deadline(&self, peer: NodeId, deadline: Moment, now: Moment) -> Option<Moment> {
        self.peer_clocks.translate(peer, deadline, now)
    }

    /// A deadline on the clock of a peer. Asks the peer for its clock if necessary.
    ///
    /// # Errors
    /// `Unavailable`: the peer did not report its clock before the deadline.
    pub async fn deadline_for(&self, peer: NodeId, deadline: Moment) -> Result<Moment, Error> {
        let known = || self.known_deadline(peer, deadline, self.now());
        if known().is_none() {
            self.request(peer, Request::Clock, deadline.since(self.now())).await;
        }
        known().ok_or_else(|| {
            Error::unavailable("a replica did not answer in time; nothing was done: try again")
        })
    }

    /// Notes the clock in a reply. The task of the connection calls this, so the report cannot outlast its connection.
    pub(crate) fn note_clock(&self, from: NodeId, reply: &Reply) {
        if let Reply::Clock { uptime: Some(uptime), .. } = reply {
            self.peer_clocks.note(from, *uptime, self.now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId([1; 32]);

    #[test]
    fn deadline_never_ends_later_on_the_peer() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..200 {
            let (offset, rate) = (rng.u64(..1 << 40), rng.u64(990..1_100));
            let theirs = |now: u64| Moment(offset + now * rate / 1_000);
            let (clocks, mut now) = (PeerClocks::default(), 10_000_000);
            for _ in 0..20 {
                now += rng.u64(..2_000_000);
                clocks.note(PEER, theirs(now - rng.u64(100..3_000_000)), Moment(now));
                let deadline = now + rng.u64(..2_000_000);
                let translated = clocks.translate(PEER, Moment(deadline), Moment(now));
                assert!(translated.is_some_and(|translated| translated <= theirs(deadline)));
            }
        }
    }

    #[test]
    fn slow_report_does_not_shorten_deadlines() {
        let (clocks, second) = (PeerClocks::default(), |count: u64| Moment(count * 1_000_000));
        clocks.note(PEER, second(100), second(0));
        clocks.note(PEER, second(101), second(3));
        assert_eq!(clocks.translate(PEER, second(4), second(3)), Some(Moment(103_960_000)));
        assert_eq!(clocks.translate(PEER, second(9), second(8)), None, "the report is too old");
        clocks.forget(PEER);
        assert_eq!(clocks.translate(PEER, second(4), second(3)), None);
    }
}
