//! A clock that is not believed at once: after a step, its time counts only when it has been steady for a while.
//!
//! Invariant: between two steps the believed clock follows the observed clock. A step that is undone has no effect.

use std::time::Duration;

use slipring_model::Moment;

/// A step of at most this size is followed at once. In microseconds.
pub(super) const STEP_US: i64 = 2_000_000;

/// How long a clock must be steady after a step before it is believed.
#[derive(Clone, Copy, Debug)]
pub(super) struct SettlingTime {
    /// After a step forward.
    pub(super) ahead: Duration,
    /// After a step back.
    pub(super) back: Duration,
}

/// A clock as an offset to this node's monotonic clock, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Steady {
    believed: Option<i64>,
    /// The offset after a step, and the time when it was first observed.
    stepped: Option<(i64, Moment)>,
}

impl Steady {
    /// Believes this clock at once.
    pub(super) fn believe(&mut self, offset_us: i64) {
        *self = Self { believed: Some(offset_us), stepped: None };
    }

    /// The believed offset.
    pub(super) fn offset_us(&self) -> Option<i64> {
        self.believed
    }

    /// Records an observation of the clock. A clock that was never believed must first be steady, as after a forward
    /// step.
    pub(super) fn see(&mut self, now: Moment, offset_us: i64, settling: SettlingTime) {
        let is_near = |other: i64| offset_us.abs_diff(other) <= STEP_US.unsigned_abs();
        let settling = match self.believed {
            Some(believed) if is_near(believed) => return self.believe(offset_us),
            Some(believed) if offset_us < believed => settling.back,
            _ => settling.ahead,
        };
        let since = match self.stepped {
            Some((at, since)) if is_near(at) => since,
            _ => now,
        };
        match now.since(since) >= settling {
            true => self.believe(offset_us),
            false => self.stepped = Some((offset_us, since)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTLING: SettlingTime = SettlingTime { ahead: Duration::from_secs(10), back: Duration::ZERO };

    /// Returns the believed offset after each observation. The observations are one second apart.
    fn believed(first: Option<i64>, seen: &[i64]) -> Vec<Option<i64>> {
        let mut clock = Steady::default();
        first.into_iter().for_each(|offset_us| clock.believe(offset_us));
        let mut see = |(second, offset_us): (usize, &i64)| {
            clock.see(Moment(second as u64 * 1_000_000), *offset_us, SETTLING);
            clock.offset_us()
        };
        seen.iter().enumerate().map(&mut see).collect()
    }

    #[test]
    fn step_up_to_the_limit_is_followed_at_once() {
        for (step, is_followed) in
            [(1_999_999, true), (2_000_000, true), (2_000_001, false), (7_200_000_000, false)]
        {
            let expected = if is_followed { step } else { 0 };
            assert_eq!(believed(Some(0), &[step]), [Some(expected)], "{step}");
        }
    }

    #[test]
    fn forward_step_counts_after_its_settling() {
        let mut seen = vec![7_200_000_000; 11];
        seen.push(7_200_100_000);
        let all = believed(Some(0), &seen);
        assert_eq!(all.iter().take(10).collect::<Vec<_>>(), vec![&Some(0); 10]);
        assert_eq!(all.iter().skip(10).collect::<Vec<_>>(), [&Some(7_200_000_000), &Some(7_200_100_000)]);
    }

    #[test]
    fn undone_step_starts_its_settling_again() {
        let mut seen = vec![6_000_000; 9];
        seen.push(0);
        seen.extend([6_000_000; 10]);
        assert!(believed(Some(0), &seen).iter().all(|offset_us| *offset_us == Some(0)));
    }

    #[test]
    fn backward_step_without_a_settling_counts_at_once() {
        assert_eq!(
            believed(Some(0), &[-7_200_000_000, -7_199_000_000]),
            [Some(-7_200_000_000), Some(-7_199_000_000)]
        );
    }

    #[test]
    fn new_clock_must_be_steady_first() {
        let all = believed(None, &[5; 11]);
        assert_eq!(all.iter().filter(|offset_us| offset_us.is_none()).count(), 10);
        assert_eq!(all.last(), Some(&Some(5)));
    }
}
