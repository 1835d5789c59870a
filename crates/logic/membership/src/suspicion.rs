//! A suspicion: the time that a member has to refute it.
//!
//! It starts with the longest duration. Each further member that suspects independently shortens it towards
//! the minimum.
//! Source: Lifeguard, "Local Health Aware Suspicion".

use std::time::Duration;

use slipring_model::{Moment, NodeId};

#[derive(Clone, Debug)]
pub(crate) struct Suspicion {
    /// The members that suspect: the first one, and those that confirmed.
    by: Vec<NodeId>,
    began: Moment,
    shortest: Duration,
    longest: Duration,
    confirmations_max: usize,
    /// The additional time before this node's last probe if it only learned of the suspicion from others.
    patience: Duration,
    /// Time that does not count, because this node was paused and could not receive a refutation.
    forgiven: Duration,
}

impl Suspicion {
    /// A suspicion since `began`. With `confirmations_max` 0 it has the shortest duration.
    pub(crate) fn new(
        by: NodeId,
        began: Moment,
        (shortest, longest): (Duration, Duration),
        confirmations_max: usize,
        patience: Duration,
    ) -> Self {
        let forgiven = Duration::ZERO;
        Self { by: vec![by], began, shortest, longest, confirmations_max, patience, forgiven }
    }

    /// Records that this node's own probe of the member failed.
    pub(crate) fn witness(&mut self) {
        self.patience = Duration::ZERO;
    }

    /// Records a confirmation. Returns whether its sender is a new one.
    pub(crate) fn confirm(&mut self, by: NodeId) -> bool {
        let is_news = self.by.len() <= self.confirmations_max && !self.by.contains(&by);
        if is_news {
            self.by.push(by);
        }
        is_news
    }

    /// Extends the suspicion by a pause of this node.
    pub(crate) fn forgive(&mut self, pause: Duration) {
        self.forgiven = self.forgiven.saturating_add(pause);
    }

    /// The end of the suspicion.
    pub(crate) fn deadline(&self) -> Moment {
        self.began.after(self.wait().saturating_add(self.patience).saturating_add(self.forgiven))
    }

    fn wait(&self) -> Duration {
        if self.confirmations_max == 0 {
            return self.shortest;
        }
        let count = |number: usize| f64::from(u32::try_from(number).unwrap_or(u32::MAX));
        let share = count(self.by.len()).ln() / count(self.confirmations_max.saturating_add(1)).ln();
        let span = self.longest.saturating_sub(self.shortest);
        self.longest.saturating_sub(span.mul_f64(share.clamp(0.0, 1.0))).max(self.shortest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(24));

    #[test]
    fn confirmations_shorten_a_suspicion_to_its_minimum() {
        let node = |byte: u8| NodeId([byte; 32]);
        let mut suspicion = Suspicion::new(node(0), Moment(0), WAITS, 3, Duration::ZERO);
        assert_eq!(suspicion.deadline(), Moment(24_000_000));
        assert!(!suspicion.confirm(node(0)), "the same node again is no confirmation");
        let mut last = suspicion.deadline();
        for byte in 1..=3 {
            assert!(suspicion.confirm(node(byte)));
            assert!(suspicion.deadline() < last);
            last = suspicion.deadline();
        }
        assert_eq!(last, Moment(4_000_000));
        assert!(!suspicion.confirm(node(9)), "the list of suspecters is bounded");
    }

    #[test]
    fn pauses_of_the_node_extend_a_suspicion() {
        let mut suspicion = Suspicion::new(NodeId([0; 32]), Moment(0), WAITS, 0, Duration::from_secs(2));
        suspicion.forgive(Duration::from_secs(5));
        assert_eq!(suspicion.deadline(), Moment(11_000_000));
        suspicion.witness();
        assert_eq!(suspicion.deadline(), Moment(9_000_000));
    }
}
