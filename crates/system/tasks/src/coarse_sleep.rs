//! Timer coalescing for periodic work. A wake-up of an idle process costs more than most of that work, so timers end together.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// Coarse sleeps end at multiples of this interval.
pub const COARSE_TICK: Duration = Duration::from_millis(100);

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps for `duration`, give or take half of [`COARSE_TICK`]. A sleep that is shorter than one tick is exact.
pub fn coarse_sleep(duration: Duration) -> Sleep {
    // Simulations run on one thread, and must not depend on a moment outside of their own clock.
    if duration < COARSE_TICK || Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return sleep(duration);
    }
    sleep_until(*ORIGIN + nearest_tick(ORIGIN.elapsed() + duration))
}

fn nearest_tick(time: Duration) -> Duration {
    let late = time + COARSE_TICK / 2;
    late - Duration::from_nanos((late.subsec_nanos() % COARSE_TICK.subsec_nanos()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_start_does_not_shift_the_next_tick() {
        let ticks = [100, 103, 149, 150, 1_951].map(|ms| nearest_tick(Duration::from_millis(ms)).as_millis());
        assert_eq!(ticks, [100, 100, 100, 200, 2_000]);
    }
}
