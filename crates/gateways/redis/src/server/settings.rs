//! Settings of the Redis ports that clients may change while the node runs. A restart of the node resets them.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use slipring_node::ClientLimits;

pub(crate) struct Settings {
    /// The duration of a slow command in microseconds. If negative, no command is slow.
    pub(crate) slow_us: AtomicI64,
    pub(crate) slow_log_entries: AtomicU64,
    /// The duration of a latency event in milliseconds. 0 disables the events.
    pub(crate) latency_ms: AtomicU64,
    /// The idle timeout of connections in seconds. 0 disables it.
    pub(crate) timeout_s: AtomicU64,
    /// The TCP keepalive interval in seconds. 0 disables it.
    pub(crate) keepalive_s: AtomicU64,
}

impl Settings {
    pub(crate) fn new(limits: &ClientLimits) -> Self {
        let seconds = |time: Option<Duration>| time.map_or(0, |time| time.as_secs()).into();
        Self {
            slow_us: 10_000.into(),
            slow_log_entries: 128.into(),
            latency_ms: 0.into(),
            timeout_s: seconds(limits.redis_silence),
            keepalive_s: seconds(limits.keepalive),
        }
    }

    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        u64::try_from(self.slow_us.load(Relaxed)).is_ok_and(|least| took >= Duration::from_micros(least))
    }

    pub(crate) fn slow_log_entries(&self) -> usize {
        usize::try_from(self.slow_log_entries.load(Relaxed)).unwrap_or(usize::MAX)
    }

    pub(crate) fn is_latency_event(&self, took: Duration) -> bool {
        let least = self.latency_ms.load(Relaxed);
        least > 0 && took >= Duration::from_millis(least)
    }

    pub(crate) fn timeout(&self) -> Option<Duration> {
        seconds(&self.timeout_s)
    }

    pub(crate) fn keepalive(&self) -> Option<Duration> {
        seconds(&self.keepalive_s)
    }
}

fn seconds(setting: &AtomicU64) -> Option<Duration> {
    Some(setting.load(Relaxed)).filter(|seconds| *seconds > 0).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_threshold_is_inclusive_and_can_be_disabled() {
        let settings = Settings::new(&ClientLimits::default());
        let is_slow = |us| settings.is_slow(Duration::from_micros(us));
        assert_eq!([9_999, 10_000, 10_001].map(is_slow), [false, true, true]);
        settings.slow_us.store(0, Relaxed);
        assert!(is_slow(0));
        settings.slow_us.store(-1, Relaxed);
        assert!(!is_slow(u64::MAX));
        assert!(!settings.is_latency_event(Duration::MAX), "off unless set");
    }
}
