//! How much requests suffer from background work, and so how far that work slows down. Pure.
//!
//! A request that arrives during a piece of background work waits for its end. That is harmless while requests are
//! rare. Once each piece meets requests, they queue, and the pieces must become rare instead.
//!
//! The *load* is the share of recent time that requests claim. Cheap requests count by their number. Costly ones count
//! by the time for which they keep background work from its next turn.

use std::time::Duration;

/// A request claims at least the time of a typical piece, so that a load of 1 means a request behind each piece.
const REQUEST_TIME: Duration = Duration::from_micros(500);
/// The load is a moving average over about this time.
const WINDOW: Duration = Duration::from_millis(100);
/// Up to this load, background work takes all the time that requests leave.
const LIGHT_LOAD: f64 = 0.2;
/// From this load on, background work keeps to its smallest share.
const HEAVY_LOAD: f64 = 0.8;
/// A higher load would only delay the return to full speed after a burst.
const LOAD_MAX: f64 = 2.0;
/// Requests are counted up to this number between two pieces.
pub(crate) const REQUESTS_MAX: u32 = 1_024;

/// What requests have claimed between two pieces of background work.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// The requests, or their parts, that the node has served.
    pub(crate) requests: u32,
    /// The time for which background work has waited behind them.
    pub(crate) waited: Duration,
}

/// The recent load of requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    load: f64,
}

impl Pressure {
    /// Notes the demand of the last `elapsed`.
    pub(crate) fn note(&mut self, elapsed: Duration, demand: Demand) {
        // The true number is unknown. A wrong guess of a heavy load costs only a few rests.
        if demand.requests >= REQUESTS_MAX {
            self.load = LOAD_MAX;
            return;
        }
        let claimed = demand.waited.max(REQUEST_TIME * demand.requests);
        let kept = WINDOW.saturating_sub(elapsed).div_duration_f64(WINDOW);
        let added = claimed.div_duration_f64(elapsed.max(WINDOW));
        self.load = (self.load * kept + added).min(LOAD_MAX);
    }

    /// The part of its full rest that background work takes, from 0 to 1.
    pub(crate) fn part_of_rest(self) -> f64 {
        let excess = ((self.load - LIGHT_LOAD) / (HEAVY_LOAD - LIGHT_LOAD)).clamp(0.0, 1.0);
        // A full rest lasts up to 99 pieces, so a straight line would almost stop the work just above a light load.
        excess * excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn requests(requests: u32) -> Demand {
        Demand { requests, waited: Duration::ZERO }
    }

    /// The pressure after a second with the same demand in each interval.
    fn steady(interval_ms: u32, demand: Demand) -> Pressure {
        let mut pressure = Pressure::default();
        for _ in 0..1_000 / interval_ms {
            pressure.note(MILLISECOND * interval_ms, demand);
        }
        pressure
    }

    #[test]
    fn rests_grow_with_the_rate_of_requests() {
        let part = |per_second: u32| steady(10, requests(per_second / 100)).part_of_rest();
        assert_eq!([part(0), part(100), part(300)], [0.0; 3]);
        assert!(0.0 < part(500) && part(500) < part(1_000) && part(1_000) < 0.5);
        assert_eq!([part(2_000), part(100_000)], [1.0; 2]);
    }

    #[test]
    fn long_rests_do_not_make_a_light_load_look_heavy() {
        for interval_ms in [10, 50, 250, 1_000] {
            assert_eq!(steady(interval_ms, requests(interval_ms / 10)).part_of_rest(), 0.0);
            assert_eq!(steady(interval_ms, requests(interval_ms * 2)).part_of_rest(), 1.0);
        }
    }

    #[test]
    fn few_costly_requests_are_a_heavy_load() {
        let costly = Demand { requests: 1, waited: MILLISECOND * 19 };
        assert_eq!(steady(20, costly).part_of_rest(), 1.0);
        assert_eq!(steady(200, costly).part_of_rest(), 0.0);
    }

    #[test]
    fn full_speed_returns_soon_after_a_burst() {
        let mut pressure = Pressure::default();
        pressure.note(Duration::from_secs(3_600), requests(REQUESTS_MAX));
        assert_eq!(pressure.part_of_rest(), 1.0);
        for _ in 0..30 {
            pressure.note(MILLISECOND * 10, requests(1));
        }
        assert_eq!(pressure.part_of_rest(), 0.0);
    }
}
