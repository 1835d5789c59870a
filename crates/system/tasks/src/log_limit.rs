//! Log lines that clients and peers can cause at any rate.
//!
//! Each place in the code writes a few lines and is then silent until its period ends. Its next line says how many it left out.
//! A counter beside the line keeps the exact number.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The lines that one place writes in one period.
const LINES_MAX: u32 = 5;
const PERIOD: Duration = Duration::from_secs(10);

/// Writes a warning as `tracing::warn!` does, but at most five in ten seconds from this place.
#[macro_export]
macro_rules! warn_limited {
    ($($line:tt)+) => {{
        static LIMIT: $crate::LogLimit = $crate::LogLimit::new();
        if let Some(left_out) = LIMIT.admit() {
            let left_out = (left_out > 0).then_some(left_out);
            ::tracing::warn!(left_out, $($line)+);
        }
    }};
}

/// The state of one place that uses [`warn_limited`].
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    written: u32,
    left_out: u64,
}

impl LogLimit {
    /// A place that has written nothing.
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new(Period { began: None, written: 0, left_out: 0 }))
    }

    /// If a line may be written now, returns the number of lines left out since the last one.
    pub fn admit(&self) -> Option<u64> {
        self.0.lock().admit(Instant::now())
    }
}

impl Period {
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.began.is_none_or(|began| now >= began + PERIOD) {
            (self.began, self.written) = (Some(now), 0);
        }
        if self.written == LINES_MAX {
            self.left_out += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_period_reports_the_lines_left_out() {
        let (mut period, start) = (Period::default(), Instant::now());
        let first: Vec<_> = (0..8).map(|_| period.admit(start)).collect();
        assert_eq!(first, [Some(0), Some(0), Some(0), Some(0), Some(0), None, None, None]);
        assert_eq!(period.admit(start + PERIOD), Some(3));
        assert_eq!(period.admit(start + PERIOD), Some(0));
    }
}
