//! Exponential backoff: the delays between attempts that keep failing.
//!
//! Invariant: no delay exceeds the maximum, after any number of failures. Callers add their own jitter, so this stays pure.

use std::time::Duration;

/// A delay that doubles after each failure, up to a maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    delay: Duration,
}

impl Backoff {
    /// Begins with the delay `first`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, delay: first }
    }

    /// The current delay.
    #[must_use]
    pub fn delay(&self) -> Duration {
        self.delay.min(self.max)
    }

    /// The first delay after the given number of doublings, for a caller that counts the failures itself.
    #[must_use]
    pub fn delay_after(&self, doublings: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max)
    }

    /// Doubles the current delay.
    pub fn increase(&mut self) {
        self.increase_up_to(self.max);
    }

    /// Doubles the current delay after a kind of failure that has a lower maximum.
    pub fn increase_up_to(&mut self, max: Duration) {
        self.delay = self.delay.saturating_mul(2).min(max);
    }

    /// Returns the current delay, and doubles it for the next failure.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay();
        self.increase();
        delay
    }

    /// Returns to the first delay.
    pub fn reset(&mut self) {
        self.delay = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_start_over() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.delay_after(u32::MAX).as_secs(), 5);
        backoff.increase_up_to(Duration::from_secs(2));
        assert_eq!([(); 2].map(|()| backoff.next_delay().as_secs()), [2, 4]);
        backoff.reset();
        assert_eq!(backoff.delay().as_secs(), 1);
    }
}
