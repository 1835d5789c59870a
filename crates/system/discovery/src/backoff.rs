//! The pauses between attempts to use a source that failed.

use std::time::Duration;

/// The first pause and the longest.
const RESTS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// The longest pause that a source can request.
const GRANTED_MAX: Duration = Duration::from_secs(60);

/// Pauses that double with each consecutive failure. Each is shortened by a random part, so that nodes that
/// lost a source together do not return together.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Records a success and its duration. If it lasted long, the next failure counts as a first one. A
    /// source that answers and fails immediately must not be asked frequently.
    pub(crate) fn went_well(&mut self, lasted: Duration) {
        if lasted >= RESTS.1 {
            self.failures = 0;
        }
    }

    /// The pause after one more failure. At least as long as the source requested, up to a limit.
    pub(crate) fn next(&mut self, asked: Option<Duration>) -> Duration {
        let (first, longest) = RESTS;
        let rest = first.saturating_mul(1 << self.failures.min(16)).min(longest);
        self.failures = self.failures.saturating_add(1);
        let drawn = rest.mul_f64(0.5 + fastrand::f64() / 2.0);
        asked.map_or(drawn, |asked| asked.min(GRANTED_MAX) + drawn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_limit_and_start_over_after_a_long_success() {
        let mut backoff = Backoff::default();
        let rests: Vec<Duration> = (0..100).map(|_| backoff.next(None)).collect();
        assert!(rests[0] <= RESTS.0 && rests[0] >= RESTS.0 / 2);
        assert!(rests[20..].iter().all(|rest| *rest <= RESTS.1 && *rest >= RESTS.1 / 2));
        backoff.went_well(Duration::from_secs(1));
        assert!(backoff.next(None) >= RESTS.1 / 2);
        backoff.went_well(RESTS.1);
        assert!(backoff.next(None) <= RESTS.0);
    }

    #[test]
    fn requested_pauses_are_granted_up_to_a_limit() {
        let mut backoff = Backoff::default();
        let asked = Duration::from_secs(3);
        let rest = backoff.next(Some(asked));
        assert!(rest > asked && rest <= asked + RESTS.0, "{rest:?}");
        assert!(backoff.next(Some(Duration::MAX)) <= GRANTED_MAX + RESTS.1);
    }
}
