//! The wait between the loss of the master and the choice of another one.
//!
//! A node that is cut off loses its peers one by one. If the master goes first, the node would announce itself, and Jedis and rueidis
//! would leave a healthy master for it. So other peers must first answer a probe that has begun after the loss.

use std::collections::BTreeMap;
use std::time::Duration;

use slipring_model::NodeId;
use tokio::time::Instant;

/// A silent peer loses its connection well within this time. One that keeps it without an answer is only busy.
const DOUBT_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Doubt {
    /// Since when the named master does not answer.
    since: Option<Instant>,
    /// For each peer that answers, the start of the last probe that it has answered.
    answered: BTreeMap<NodeId, Instant>,
}

impl Doubt {
    pub(super) fn is_open(&self) -> bool {
        self.since.is_some()
    }

    pub(super) fn note_answer(&mut self, peer: NodeId, asked_at: Instant) {
        self.answered.insert(peer, asked_at);
    }

    pub(super) fn note_silence(&mut self, peer: NodeId) {
        self.answered.remove(&peer);
    }

    /// Whether the peer `master` stays the master although it does not answer. `witnesses` is the number of peers that must answer.
    pub(super) fn keeps(&mut self, master: Option<NodeId>, witnesses: usize, now: Instant) -> bool {
        let since = self.since.take().unwrap_or(now);
        let is_silent = master.is_some_and(|master| !self.answered.contains_key(&master));
        let is_confirmed = self.answered.values().filter(|asked_at| **asked_at > since).count() >= witnesses;
        if is_silent && !is_confirmed && now.duration_since(since) < DOUBT_MAX {
            self.since = Some(since);
        }
        self.is_open()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASTER: NodeId = NodeId([1; 32]);
    const OTHER: NodeId = NodeId([2; 32]);

    #[test]
    fn silent_master_stays_until_a_later_probe_is_answered() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let mut doubt = Doubt::default();
        doubt.note_answer(MASTER, at(0));
        assert!(!doubt.keeps(Some(MASTER), 1, at(5)), "its own report counts");
        doubt.note_silence(MASTER);
        assert!(doubt.keeps(Some(MASTER), 1, at(10)));
        doubt.note_answer(OTHER, at(0));
        assert!(doubt.keeps(Some(MASTER), 1, at(20)), "this probe began before the loss");
        doubt.note_answer(OTHER, at(30));
        assert!(!doubt.keeps(Some(MASTER), 1, at(40)));
    }

    #[test]
    fn doubt_ends_without_witnesses_or_after_its_time() {
        let began = Instant::now();
        let mut doubt = Doubt::default();
        assert!(!doubt.keeps(Some(MASTER), 0, began));
        assert!(doubt.keeps(Some(MASTER), 1, began));
        assert!(!doubt.keeps(Some(MASTER), 1, began + DOUBT_MAX));
    }
}
