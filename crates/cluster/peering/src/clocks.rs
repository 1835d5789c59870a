//! The agreed time, by which values expire. The members compare their clocks once a second, and requests read the
//! result without a lock.
//!
//! `comparison` compares the clocks, and `steady` decides when to believe a clock that steps. This file stores the last
//! judgement where every request can read it, and reports wrong clocks to operators.
//!
//! Invariant: reading the agreed time costs one read of the monotonic clock and one atomic load.

mod comparison;
mod steady;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_model::{Error, Moment, NodeId};
use tokio::time::Instant;

use crate::clock::Clock;
pub use comparison::Judgement;
pub(crate) use comparison::{ANSWER_TIMEOUT, Input};
use comparison::{Clocks, Effect, NEAR_US};

/// A value is dropped only if it expired at least this long ago, in milliseconds.
const DROP_MARGIN_MS: u64 = 2_000;

/// The time that the members' clocks agree on.
pub struct AgreedTime {
    clock: Arc<dyn Clock>,
    began: Instant,
    /// The agreed time minus this node's monotonic time, in microseconds.
    offset_us: AtomicI64,
    is_agreed: AtomicBool,
    /// Whether this process has compared its clock, or has no other clock to compare it with.
    is_compared: AtomicBool,
    judgement: ArcSwap<Judgement>,
    clocks: Mutex<Clocks>,
}

impl AgreedTime {
    /// Starts with this node's own clock. On the first start in a data directory, the clock needs no confirmation.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, me: NodeId, is_first_start: bool) -> Self {
        Self {
            began: Instant::now(),
            offset_us: AtomicI64::new(i64::try_from(clock.wall_us()).unwrap_or(i64::MAX)),
            clock,
            is_agreed: AtomicBool::new(true),
            is_compared: AtomicBool::new(false),
            judgement: ArcSwap::default(),
            clocks: Mutex::new(Clocks::new(me, is_first_start)),
        }
    }

    /// The node's monotonic time, which starts with the process.
    #[must_use]
    pub fn now(&self) -> Moment {
        Moment::default().after(self.began.elapsed())
    }

    /// As [`Self::now`], but it begins with the machine, and runs during a suspend.
    #[must_use]
    pub fn uptime(&self) -> Moment {
        Moment(self.clock.uptime_us())
    }

    /// Whether [`Self::now`] is before a deadline. This takes half as many instructions as that comparison.
    #[must_use]
    #[inline]
    pub fn is_before(&self, deadline: Moment) -> bool {
        self.began.checked_add(Duration::from_micros(deadline.0)).is_none_or(|end| Instant::now() < end)
    }

    /// The agreed time, in Unix milliseconds.
    #[must_use]
    #[inline]
    pub fn agreed_ms(&self) -> u64 {
        self.at_offset(self.offset_us.load(Ordering::Acquire))
    }

    /// The agreed time minus this node's monotonic time, in microseconds.
    #[must_use]
    pub fn offset_us(&self) -> i64 {
        self.offset_us.load(Ordering::Acquire)
    }

    /// The agreed time at a recent moment, in Unix milliseconds.
    #[must_use]
    #[inline]
    pub fn agreed_ms_at(&self, now: Moment) -> u64 {
        now.0.saturating_add_signed(self.offset_us.load(Ordering::Acquire)) / 1_000
    }

    /// The agreed time in Unix microseconds, if it goes back to an agreement of a majority of the clocks.
    #[must_use]
    pub fn confirmed_us(&self) -> Option<u64> {
        let offset_us = self.clocks.lock().confirmed_us()?;
        Some(self.now().0.saturating_add_signed(offset_us))
    }

    /// Unix milliseconds by this node's own clock.
    #[must_use]
    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Unix microseconds by this node's own clock.
    #[must_use]
    pub fn wall_us(&self) -> u64 {
        self.clock.wall_us()
    }

    /// Values that expired before this Unix millisecond may be dropped. `None` while too few clocks are known.
    #[must_use]
    pub fn drop_ms(&self) -> Option<u64> {
        let offset_us = self.judgement.load().drop_us?;
        Some(self.at_offset(offset_us).saturating_sub(DROP_MARGIN_MS))
    }

    fn at_offset(&self, offset_us: i64) -> u64 {
        self.now().0.saturating_add_signed(offset_us) / 1_000
    }

    /// Whether a node with other members may rely on its time.
    #[must_use]
    #[inline]
    pub fn is_compared(&self) -> bool {
        self.is_compared.load(Ordering::Acquire)
    }

    /// Whether the clocks of a majority of the members were read recently.
    pub(crate) fn knows_majority(&self) -> bool {
        self.clocks.lock().knows_majority()
    }

    /// Allows this node to rely on its time from now on.
    pub(crate) fn finish_comparison(&self) {
        self.is_compared.store(true, Ordering::Release);
    }

    /// Whether this node may decide when values expire.
    ///
    /// # Errors
    /// `Unavailable`: the members' clocks disagree.
    #[inline]
    pub fn check_agreed(&self) -> Result<(), Error> {
        match self.is_agreed.load(Ordering::Acquire) {
            true => Ok(()),
            false => Err(Error::unavailable(disagreement(&self.judgement().ahead_ms))),
        }
    }

    /// The last judgement, with the offset of each recently read clock from the agreed time.
    #[must_use]
    pub fn judgement(&self) -> Arc<Judgement> {
        self.judgement.load_full()
    }

    fn adopt(&self, judgement: Judgement) {
        self.offset_us.store(judgement.time_us, Ordering::Release);
        self.is_agreed.store(judgement.is_agreed, Ordering::Release);
        self.judgement.store(Arc::new(judgement));
    }

    /// Passes one input to the comparison and carries out its effects. Returns the members to ask.
    pub(crate) fn compare(&self, now: Moment, input: Input) -> Vec<NodeId> {
        let (mut effects, mut questions) = (Vec::new(), Vec::new());
        let mut clocks = self.clocks.lock();
        clocks.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Ask { peer } => questions.push(peer),
                Effect::Judge(judgement) => self.adopt(judgement),
                Effect::Report { node, by_ms } => report(node, by_ms),
                Effect::Withdraw { node } => {
                    tracing::info!(node = %node.short(), "the clock of a node is right again");
                }
            }
        }
        questions
    }
}

fn report(node: NodeId, by_ms: i64) {
    let (node, by) = (node.short(), seconds(by_ms));
    tracing::warn!(%node, "the clock of node {node} is {by} s off the agreed time; check its time service (NTP)");
}

fn seconds(ms: i64) -> String {
    format!("{:+.3}", ms as f64 / 1_000.0)
}

fn disagreement(ahead_ms: &BTreeMap<NodeId, i64>) -> String {
    let clocks: Vec<String> =
        ahead_ms.iter().map(|(node, by_ms)| format!("{} {} s", node.short(), seconds(*by_ms))).collect();
    format!(
        "no majority of the nodes' clocks is within {} s of each other ({}), so no time to live can be set; nothing was \
         done; check the time service (NTP) of the nodes",
        NEAR_US / 1_000_000,
        clocks.join(", ")
    )
}

/// The metrics of clocks, for Prometheus.
pub(crate) struct ClockMetrics {
    offsets: Family<[(&'static str, String); 1], Gauge<f64, std::sync::atomic::AtomicU64>>,
    is_agreed: Gauge,
}

impl ClockMetrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self { offsets: Family::default(), is_agreed: Gauge::default() };
        let help = "Seconds by which a node's clock is ahead of the agreed time, including this node's";
        registry.register("clock_offset_seconds", help, metrics.offsets.clone());
        let help = "Whether enough clocks agree to decide when values expire";
        registry.register("clocks_agree", help, metrics.is_agreed.clone());
        metrics
    }

    pub(crate) fn set(&self, judgement: &Judgement) {
        self.is_agreed.set(i64::from(judgement.is_agreed));
        self.offsets.clear();
        for (node, by_ms) in &judgement.ahead_ms {
            self.offsets.get_or_create(&[("peer", node.to_string())]).set(*by_ms as f64 / 1_000.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disagreement_names_nodes_and_their_offsets() {
        let ahead_ms = [(NodeId([1; 32]), 7_200_000), (NodeId([2; 32]), -12)].into_iter().collect();
        let message = disagreement(&ahead_ms);
        assert!(message.contains(" +7200.000 s, ") && message.contains(" -0.012 s)"), "{message}");
        assert!(message.contains(&NodeId([1; 32]).short()), "{message}");
        assert!(message.contains("within 10 s") && message.contains("NTP"), "{message}");
    }
}
