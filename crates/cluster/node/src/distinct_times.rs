//! Gives each caller its own microsecond, although the clocks of transactions count milliseconds and stand still during a proposal.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// The milliseconds that are remembered. Each shard has its own clock, so several are in use at a time.
const MILLISECONDS_KEPT: usize = 256;
/// A proposal can run more than a thousand scripts in one millisecond of its clock. They may take this many of the following ones.
const OVERFLOW_MS_MAX: u64 = 16;

/// The recent milliseconds, each with the next microsecond to hand out.
#[derive(Default)]
pub(crate) struct DistinctTimes(Mutex<VecDeque<(u64, u64)>>);

impl DistinctTimes {
    /// A time in Unix microseconds that begins at `now_ms`, and exceeds all that were handed out for it and just before it.
    pub(crate) fn next_us(&self, now_ms: u64) -> u64 {
        let mut recent = self.0.lock();
        // Another shard may have begun this millisecond before an earlier one overflowed into it.
        let window = now_ms.saturating_sub(OVERFLOW_MS_MAX)..=now_ms;
        let near = recent.iter().filter(|(at_ms, _)| window.contains(at_ms));
        let now_us = near.map(|(_, next_us)| *next_us).fold(now_ms * 1000, u64::max);
        if let Some((_, next_us)) = recent.iter_mut().rev().find(|(at_ms, _)| *at_ms == now_ms) {
            *next_us = now_us + 1;
            return now_us;
        }
        if recent.len() == MILLISECONDS_KEPT {
            recent.pop_front();
        }
        recent.push_back((now_ms, now_us + 1));
        now_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_each_clock_rise_and_stay_close_to_it() {
        let times = DistinctTimes::default();
        // The second clock is a minute behind.
        let mut last_us = [0, 0];
        for (now_ms, calls) in [(100_000, 3), (100_001, 1500), (100_002, 10), (100_050, 1)] {
            for _ in 0..calls {
                for (last_us, now_ms) in last_us.iter_mut().zip([now_ms, now_ms - 60_000]) {
                    let now_us = times.next_us(now_ms);
                    assert!(now_us > *last_us && (now_ms..now_ms + 2).contains(&(now_us / 1000)));
                    *last_us = now_us;
                }
            }
        }
        assert_eq!(last_us, [100_050_000, 40_050_000]);
    }

    #[test]
    fn time_rises_if_a_shard_overflows_into_the_millisecond_of_another() {
        let times = DistinctTimes::default();
        assert_eq!(times.next_us(100_001), 100_001_000);
        let last_us = (0..1500).map(|_| times.next_us(100_000)).max();
        assert_eq!((last_us, times.next_us(100_001)), (Some(100_001_499), 100_001_500));
    }
}
