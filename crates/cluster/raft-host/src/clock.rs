//! The clock of a shard, by which its leases and TTLs end. It reads no clock itself.
//!
//! It runs on the leader's monotonic clock, and slews towards the agreed time. If the nodes cannot tell which of their clocks is
//! right, it starts at the earliest possible time, and may lag. A step forward would then shorten the leases that it has granted
//! since, so the log carries a [`Lag`] until they have ended.
//!
//! Invariant: while one of the possible times is right, no lease ends early by more than the slew rate allows.

use slipring_model::Moment;
use slipring_raft::Lag;

/// The clock slews by at most the elapsed time divided by this.
const SLEW_DIVISOR: u64 = 200;
/// A larger difference from the agreed time is no error of measurement, so the clock steps. In microseconds.
const STEP_US: i64 = 1_000_000;
/// Possible times that differ by at most this many microseconds count as the same time.
const EXACT_US: i64 = 100_000;

/// The clock of one leader.
#[derive(Debug)]
pub(crate) struct ShardClock {
    /// The shard's time minus this node's monotonic time, in microseconds.
    offset_us: i64,
    /// The allowance for slewing is used up until this moment. `None` before the first reading.
    slewed_until: Option<Moment>,
    /// The most microseconds by which the clock may be behind, while several times are possible.
    doubt_us: Option<i64>,
    lag: Option<Lag>,
}

impl ShardClock {
    /// Continues the clock of earlier leaders, which had reached `time_ms` at the moment `heard`.
    pub(crate) fn resume(time_ms: u64, heard: Moment, lag: Option<Lag>) -> Self {
        let time_us = i64::try_from(time_ms.saturating_mul(1_000)).unwrap_or(i64::MAX);
        Self { offset_us: time_us.saturating_sub_unsigned(heard.0), slewed_until: None, doubt_us: None, lag }
    }

    /// The time in Unix milliseconds.
    pub(crate) fn time_ms(&self, now: Moment) -> u64 {
        now.0.saturating_add_signed(self.offset_us) / 1_000
    }

    /// The state that the next entry must carry.
    pub(crate) fn lag(&self) -> Option<Lag> {
        self.lag
    }

    /// Whether the clock may be behind, so that each lease must be reported with `grant`.
    pub(crate) fn may_lag(&self) -> bool {
        self.doubt_us.is_some() || self.lag.is_some()
    }

    /// Notes a lease that ends at this time of the shard.
    pub(crate) fn grant(&mut self, until_ms: u64) {
        match &mut self.lag {
            Some(lag) => lag.until_ms = lag.until_ms.max(until_ms),
            None => self.lag = self.doubt_us.map(|max_us| Lag { max_us, until_ms }),
        }
    }

    /// Moves the clock towards the times that may be right. They are offsets to the monotonic time, in ascending order.
    pub(crate) fn steer(&mut self, now: Moment, possible_us: &[i64]) {
        let Some(&latest) = possible_us.last() else { return };
        // A node's clock is wrong if the shard's clock is more than `STEP_US` past it.
        let passed_us = self.offset_us.saturating_sub(STEP_US);
        let earliest =
            possible_us.iter().copied().find(|offset_us| *offset_us >= passed_us).unwrap_or(latest);
        let is_certain = latest.saturating_sub(earliest) <= EXACT_US;
        let was_in_sync = self.slewed_until.is_some() && !self.may_lag();
        let slew_us = self.take_slew(now);

        if let Some(lag) = self.lag {
            // Any greater distance is time that has passed without a leader.
            self.offset_us = self.offset_us.max(earliest.saturating_sub(lag.max_us));
            let has_caught_up = is_certain && self.offset_us >= earliest;
            if has_caught_up || self.time_ms(now) >= lag.until_ms {
                self.lag = None;
            }
        }
        // The earliest of several times may come from a slow clock, which must not keep leases from expiring.
        let target_us = if is_certain { earliest } else { earliest.max(self.offset_us) };
        let gap_us = target_us.saturating_sub(self.offset_us);
        if self.lag.is_some() || was_in_sync && gap_us.saturating_abs() <= STEP_US {
            self.offset_us += gap_us.clamp(-slew_us, slew_us);
        } else {
            self.offset_us = target_us;
        }

        let behind_max_us = latest.saturating_sub(self.offset_us).max(0);
        self.doubt_us = (!is_certain).then_some(behind_max_us);
        if let Some(lag) = &mut self.lag {
            lag.max_us = behind_max_us;
        }
    }

    /// The microseconds that the clock may gain or lose now. The remainder stays, because readings may be microseconds apart.
    fn take_slew(&mut self, now: Moment) -> i64 {
        let since = self.slewed_until.unwrap_or(now);
        let slew_us = now.0.saturating_sub(since.0) / SLEW_DIVISOR;
        self.slewed_until = Some(Moment(since.0 + slew_us * SLEW_DIVISOR));
        slew_us.cast_signed()
    }
}

#[cfg(test)]
mod tests;
