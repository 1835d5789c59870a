//! The node's sources of time and randomness. A simulator supplies its own.

use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

/// The monotonic clock of Linux stands still during a suspend.
#[cfg(target_os = "linux")]
const UPTIME: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const UPTIME: ClockId = ClockId::Monotonic;

/// This node's wall clock. Only the comparison of clocks reads it. Requests use the agreed time.
pub trait Clock: Send + Sync + 'static {
    /// Milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;

    /// Microseconds since the Unix epoch, as precise as the clock allows.
    fn wall_us(&self) -> u64 {
        self.wall_ms().saturating_mul(1_000)
    }

    /// Microseconds on a clock that never steps, and that runs while the machine is suspended. Leader leases use it.
    fn uptime_us(&self) -> u64 {
        let time = clock_gettime(UPTIME);
        time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000
    }
}

/// The system's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn wall_us(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    }
}

/// The source of ids and random numbers.
#[derive(Debug)]
pub enum Entropy {
    /// The operating system.
    System,
    /// A seeded generator, for runs that must repeat.
    Seeded(Mutex<fastrand::Rng>),
}

impl Entropy {
    /// Creates a source that returns the same bytes for the same seed.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        Self::Seeded(Mutex::new(fastrand::Rng::with_seed(seed)))
    }

    /// Returns random bytes.
    ///
    /// # Panics
    /// If the operating system provides no randomness.
    #[must_use]
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        match self {
            Self::System => getrandom::fill(&mut bytes).expect("the operating system gives randomness"),
            Self::Seeded(rng) => rng.lock().fill(&mut bytes),
        }
        bytes
    }
}
