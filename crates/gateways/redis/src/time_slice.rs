//! Time slices: long work pauses from time to time, so that other connections on its thread are served.

#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::time::Instant;

/// The longest work without a pause.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// The time of the next pause.
pub(crate) struct TimeSlice {
    until: Instant,
}

impl TimeSlice {
    pub(crate) fn begin() -> Self {
        Self::since(Instant::now())
    }

    pub(crate) fn since(now: Instant) -> Self {
        Self { until: now + TIME_SLICE }
    }

    /// Ends one step of the work. Pauses if the time slice is over.
    pub(crate) async fn step(&mut self) {
        if self.is_over(Instant::now()) {
            self.pause().await;
        }
    }

    pub(crate) fn is_over(&self, now: Instant) -> bool {
        #[cfg(test)]
        if tests::PAUSES_AT_EVERY_STEP.get() {
            return true;
        }
        now >= self.until
    }

    /// Lets other tasks run, and begins the next time slice.
    pub(crate) async fn pause(&mut self) {
        tokio::task::yield_now().await;
        *self = Self::begin();
    }
}
