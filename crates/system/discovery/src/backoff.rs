//! The pauses between attempts to use a source that failed.

use std::time::Duration;

use slipring_model::Backoff;

const FIRST_DELAY: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(10);
/// The longest pause that a source can request.
const GRANTED_MAX: Duration = Duration::from_secs(60);

/// Pauses that double with each consecutive failure. Each is shortened by a random part, so that nodes that
/// lost a source together do not return together.
#[derive(Debug, Default)]
pub(crate) struct SourceBackoff {
    failures: u32,
}

impl SourceBackoff {
    /// Records a success and its duration. If it lasted long, the next failure counts as a first one. A
    /// source that answers and fails immediately must not be asked frequently.
    pub(crate) fn went_well(&mut self, lasted: Duration) {
        if lasted >= DELAY_MAX {
            self.failures = 0;
        }
    }

    /// The pause after one more failure. At least as long as the source requested, up to a limit.
    pub(crate) fn next(&mut self, asked: Option<Duration>) -> Duration {
        let delay = Backoff::new(FIRST_DELAY, DELAY_MAX).delay_after(self.failures);
        self.failures = self.failures.saturating_add(1);
        let drawn = delay.mul_f64(0.5 + fastrand::f64() / 2.0);
        asked.map_or(drawn, |asked| asked.min(GRANTED_MAX) + drawn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_limit_and_start_over_after_a_long_success() {
        let mut backoff = SourceBackoff::default();
        let delays: Vec<Duration> = (0..100).map(|_| backoff.next(None)).collect();
        assert!(delays[0] <= FIRST_DELAY && delays[0] >= FIRST_DELAY / 2);
        assert!(delays[20..].iter().all(|delay| *delay <= DELAY_MAX && *delay >= DELAY_MAX / 2));
        backoff.went_well(Duration::from_secs(1));
        assert!(backoff.next(None) >= DELAY_MAX / 2);
        backoff.went_well(DELAY_MAX);
        assert!(backoff.next(None) <= FIRST_DELAY);
    }

    #[test]
    fn requested_pauses_are_granted_up_to_a_limit() {
        let mut backoff = SourceBackoff::default();
        let asked = Duration::from_secs(3);
        let delay = backoff.next(Some(asked));
        assert!(delay > asked && delay <= asked + FIRST_DELAY, "{delay:?}");
        assert!(backoff.next(Some(Duration::MAX)) <= GRANTED_MAX + DELAY_MAX);
    }
}
