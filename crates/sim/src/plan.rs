//! The plan of a run: its faults and their times. A plan is drawn from the seed, or written by hand.

mod clocks;
mod draw;
mod fault;
mod majority;
mod minority;
mod network;
mod shape;
mod shards;

use serde::{Deserialize, Serialize};

use draw::Draw;

pub use fault::{Crash, Fault, Harm, Part, RotationStep, Victims};

/// Copies with which a majority survives the loss of one.
const COPIES_ENOUGH: u8 = 3;
/// The error with which a node reads another clock, at most: half the time that an answer may take.
const READING_ERROR_MS: u64 = 450;

/// The faults of a run, in the order of their times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Each fault with its time, counted from when the cluster has formed.
    pub faults: Vec<(u64, Fault)>,
}

impl Plan {
    /// The plan of a seed for a storm of `storm_ms` over `hosts` hosts, of which there are at least two.
    #[must_use]
    pub fn draw(seed: u64, hosts: usize, storm_ms: u64) -> Self {
        let draw = Draw { seed, hosts, storm_ms };
        let mut plan = Self { faults: draw::faults(draw) };
        shape::change_members(&mut plan, draw);
        network::double_frames(&mut plan, draw);
        shape::split(&mut plan, draw);
        network::send_strangers(&mut plan, draw);
        plan.sort();
        plan
    }

    /// The same with the faults that only the built-in buckets and clients stand. A guest's clients do not rest, so that
    /// hours of them would take minutes, and its bucket keeps the copies that the author asks for.
    pub(crate) fn draw_all(seed: u64, hosts: usize, storm_ms: u64) -> Self {
        let draw = Draw { seed, hosts, storm_ms };
        let mut plan = Self::draw(seed, hosts, storm_ms);
        draw::sleep(&mut plan, draw);
        shape::change_copies(&mut plan, draw);
        majority::lose(&mut plan, draw);
        shape::kill_movers(&mut plan, draw);
        clocks::skew(&mut plan, draw);
        clocks::jump(&mut plan, draw);
        network::relocate(&mut plan, draw);
        draw::sicken_disks(&mut plan, draw);
        plan.sort();
        plan
    }

    /// The plan of a strong run: the faults of every run, and more for the leaders and the replicas of shards.
    pub(crate) fn draw_strong(seed: u64, hosts: usize, storm_ms: u64) -> Self {
        let draw = Draw { seed, hosts, storm_ms };
        let mut plan = Self::draw(seed, hosts, storm_ms);
        shape::change_copies(&mut plan, draw);
        majority::lose(&mut plan, draw);
        shards::aim_copies(&mut plan);
        shards::damage(&mut plan, draw);
        shards::harm_leaders(&mut plan, draw);
        shards::vary(&mut plan, draw);
        shards::degrade(&mut plan, draw);
        shape::kill_movers(&mut plan, draw);
        clocks::skew(&mut plan, draw);
        clocks::jump(&mut plan, draw);
        network::relocate(&mut plan, draw);
        plan.sort();
        plan
    }

    /// A plan whose faults never strike a majority, with the usual changes of the layout.
    pub(crate) fn draw_minority(seed: u64, hosts: usize, storm_ms: u64) -> Self {
        let draw = Draw { seed, hosts, storm_ms };
        let mut plan = Self::default();
        minority::take_turns(&mut plan, draw);
        shape::change_members(&mut plan, draw);
        shape::split(&mut plan, draw);
        plan.sort();
        plan
    }

    /// The plan of a run with swapped databases: processes, links, clocks and members change, but no disk loses synced data.
    pub(crate) fn draw_swaps(seed: u64, hosts: usize, storm_ms: u64) -> Self {
        use Fault::{FailDisk, FillDisk, FlipBits, LoseDirectory, RollBack};
        let mut plan = Self::draw(seed, hosts, storm_ms);
        plan.faults.retain(|(_, fault)| {
            !matches!(
                fault,
                FailDisk { .. } | FillDisk { .. } | FlipBits { .. } | LoseDirectory { .. } | RollBack { .. }
            )
        });
        draw::pause(&mut plan, Draw { seed, hosts, storm_ms });
        plan.sort();
        plan
    }

    fn add(&mut self, at_ms: u64, fault: Fault) {
        self.faults.push((at_ms, fault));
    }

    fn sort(&mut self) {
        self.faults.sort_by_key(|(at_ms, _)| *at_ms);
    }

    fn has(&self, is_it: impl Fn(&Fault) -> bool) -> bool {
        self.faults.iter().any(|(_, fault)| is_it(fault))
    }

    /// How many hosts there are with those that join.
    #[must_use]
    pub fn hosts(&self, founders: usize) -> usize {
        let joining = self.faults.iter().map(|(_, fault)| match fault {
            Fault::Join { host } => host + 1,
            _ => 0,
        });
        joining.max().unwrap_or(0).max(founders)
    }

    /// Whether the nodes need tokens and certificates.
    pub(crate) fn is_protected(&self) -> bool {
        self.has(|fault| matches!(fault, Fault::Rotate { .. }))
    }

    /// Whether any bucket gets fewer copies than those with which a majority survives the loss of one.
    #[must_use]
    pub fn is_thin(&self) -> bool {
        self.has(|fault| matches!(fault, Fault::Respread { replicas, .. } if *replicas < COPIES_ENOUGH))
    }

    /// When the last host wakes that sleeps for hours, in milliseconds from the beginning of the storm.
    #[must_use]
    pub fn wakes_ms(&self) -> Option<u64> {
        let wakes = |(at_ms, fault): &(u64, Fault)| match fault {
            Fault::Sleep { for_ms, .. } => Some(at_ms + for_ms),
            _ => None,
        };
        self.faults.iter().filter_map(wakes).max()
    }

    /// The furthest that two wall clocks are ever apart in a storm of `storm_ms`, in milliseconds. True time counts as one
    /// of them.
    #[must_use]
    pub fn skew_ms(&self, storm_ms: u64) -> u64 {
        let errors = || {
            let error = |(at_ms, fault): &(u64, Fault)| match fault {
                Fault::Skew { by_ms, .. } => Some(*by_ms),
                Fault::Drift { ms_per_s, .. } => {
                    let seconds = storm_ms.saturating_sub(*at_ms).div_ceil(1_000);
                    Some(ms_per_s.saturating_mul(i64::try_from(seconds).unwrap_or(i64::MAX)))
                }
                _ => None,
            };
            self.faults.iter().filter_map(error)
        };
        let ahead: i64 = errors().filter(|error| *error > 0).sum();
        let behind: i64 = errors().filter(|error| *error < 0).sum();
        ahead.abs_diff(behind)
    }

    /// The error with which nodes read other clocks, in milliseconds. It matters where a clock jumps, because the node's own
    /// clock is no help then.
    #[must_use]
    pub fn reading_error_ms(&self) -> u64 {
        if self.has(|fault| matches!(fault, Fault::Jump { .. })) { READING_ERROR_MS } else { 0 }
    }

    /// How far a clock jumps back at most, in milliseconds.
    #[must_use]
    pub fn jump_back_ms(&self) -> u64 {
        let back = |(_, fault): &(u64, Fault)| match fault {
            Fault::Jump { by_ms, .. } if *by_ms < 0 => by_ms.unsigned_abs(),
            _ => 0,
        };
        self.faults.iter().map(back).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_draws_same_faults_in_order() {
        let plan = Plan::draw(7, 3, 8_000);
        assert_eq!(plan, Plan::draw(7, 3, 8_000));
        assert!((0..50).any(|seed| Plan::draw(seed, 3, 8_000) != plan));
        assert!(plan.faults.iter().zip(plan.faults.iter().skip(1)).all(|(left, right)| left.0 <= right.0));
    }

    #[test]
    fn skew_sums_errors_that_add_up() {
        let skew = |by_ms| (0, Fault::Skew { host: 0, by_ms });
        let drift = |at_ms, ms_per_s| (at_ms, Fault::Drift { host: 0, ms_per_s });
        assert_eq!(Plan { faults: vec![skew(-30)] }.skew_ms(8_000), 30);
        assert_eq!(Plan { faults: vec![skew(-30), skew(20)] }.skew_ms(8_000), 50);
        assert_eq!(Plan { faults: vec![skew(-30), drift(5_500, -4)] }.skew_ms(8_000), 42);
    }
}
