//! Local health: how far a node trusts its own probes.
//!
//! A score from 0 (healthy) upwards. Missed answers, refuted suspicions and late timers raise it; answered
//! probes lower it. It scales all waits that can lead to a suspicion.
//! Source: Lifeguard, "Local Health Multiplier".

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Awareness {
    score: u32,
    score_max: u32,
}

impl Awareness {
    /// A healthy node. With `score_max` 0 the score never changes.
    pub(crate) fn new(score_max: u32) -> Self {
        Self { score: 0, score_max }
    }

    pub(crate) fn score(self) -> u32 {
        self.score
    }

    pub(crate) fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(self.score_max);
    }

    pub(crate) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Extends a wait by this node's score.
    pub(crate) fn scale(self, wait: Duration) -> Duration {
        wait.saturating_mul(self.score.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_score_is_bounded_on_both_sides_and_scales_waits() {
        let mut awareness = Awareness::new(8);
        awareness.improve();
        assert_eq!(awareness.scale(Duration::from_secs(1)), Duration::from_secs(1));
        awareness.worsen(100);
        assert_eq!(awareness.scale(Duration::from_secs(1)), Duration::from_secs(9));
        awareness.improve();
        assert_eq!(awareness.score(), 7);
    }
}
