//! The ledger of a run's faults: which hosts may be members, which data may be lost, and when clocks were wrong.
//!
//! Each fault is entered when it strikes. The ledger answers the questions of later faults, of the operator and of the
//! checkers. It has no faults that end by themselves: a host knows whether its process is down, the network its cuts.

use std::collections::BTreeSet;

use slipring_model::NodeId;

use crate::check::Terms;
use crate::check::spans::Spans;
use crate::history::BucketKind;
use crate::journal::TICK_MS;
use crate::plan::Plan;

/// The lasting effects of faults.
pub(crate) struct Ledger {
    /// Hosts that are no members: not yet, or never again.
    excluded: BTreeSet<usize>,
    /// Hosts that lost their unsynced writes, or all data.
    unsynced: BTreeSet<usize>,
    /// Hosts with failing disks. Their nodes may stop by themselves until they are started again.
    failing: BTreeSet<usize>,
    /// Hosts with flipped bits on their disks.
    damaged: BTreeSet<usize>,
    /// Nodes that never run again: they left, or their data directory is lost.
    retired: BTreeSet<NodeId>,
    /// When the layout group or a shard first lost its majority.
    majority_lost_ms: Option<u64>,
    /// Hosts that were lost with a majority.
    lost: BTreeSet<usize>,
    /// The hosts in `unsynced` when the first majority was lost.
    unsynced_before_loss: BTreeSet<usize>,
    /// Buckets of which acknowledged writes may be lost, because only retired nodes held them.
    lossy: BTreeSet<BucketKind>,
    /// Whether any clock has jumped back, even if it is right again.
    has_clock_jumped_back: bool,
    /// When some host reached too few right clocks to outvote such a clock.
    outvoted_by_few: Spans,
}

impl Ledger {
    /// A ledger without faults: of all hosts only the founders may be members.
    pub(crate) fn new(founders: usize, hosts: usize) -> Self {
        Self {
            excluded: (founders..hosts).collect(),
            unsynced: BTreeSet::new(),
            failing: BTreeSet::new(),
            damaged: BTreeSet::new(),
            retired: BTreeSet::new(),
            majority_lost_ms: None,
            lost: BTreeSet::new(),
            unsynced_before_loss: BTreeSet::new(),
            lossy: BTreeSet::new(),
            has_clock_jumped_back: false,
            outvoted_by_few: Spans::default(),
        }
    }

    /// Lets a host become a member.
    pub(crate) fn admit(&mut self, host: usize) {
        self.excluded.remove(&host);
    }

    /// Ends a host's membership; `false` if it was no member.
    pub(crate) fn exclude(&mut self, host: usize) -> bool {
        self.excluded.insert(host)
    }

    pub(crate) fn is_excluded(&self, host: usize) -> bool {
        self.excluded.contains(&host)
    }

    /// Enters a node that never runs again.
    pub(crate) fn retire(&mut self, node: NodeId) {
        self.retired.insert(node);
    }

    pub(crate) fn retired(&self) -> &BTreeSet<NodeId> {
        &self.retired
    }

    /// Enters a host that has lost its unsynced data.
    pub(crate) fn lose_unsynced(&mut self, host: usize) {
        self.unsynced.insert(host);
    }

    pub(crate) fn fail_disk(&mut self, host: usize) {
        self.failing.insert(host);
    }

    /// A host's disk works again.
    pub(crate) fn repair_disk(&mut self, host: usize) {
        self.failing.remove(&host);
    }

    /// Whether a host's node has reason to stop by itself.
    pub(crate) fn is_disk_failing(&self, host: usize) -> bool {
        self.failing.contains(&host)
    }

    pub(crate) fn damage_disk(&mut self, host: usize) {
        self.damaged.insert(host);
    }

    pub(crate) fn is_disk_damaged(&self, host: usize) -> bool {
        self.damaged.contains(&host)
    }

    /// Enters the loss of a majority; the hosts follow one by one.
    pub(crate) fn lose_majority(&mut self, now_ms: u64) {
        if self.majority_lost_ms.is_none() {
            self.majority_lost_ms = Some(now_ms);
            self.unsynced_before_loss = self.unsynced.clone();
        }
    }

    /// Enters a host that is lost with a majority.
    pub(crate) fn lose_host(&mut self, host: usize) {
        self.lost.insert(host);
    }

    /// The hosts that were lost with majorities.
    pub(crate) fn lost(&self) -> &BTreeSet<usize> {
        &self.lost
    }

    /// When the layout group or a shard first lost its majority.
    pub(crate) fn majority_lost_ms(&self) -> Option<u64> {
        self.majority_lost_ms
    }

    /// Enters a bucket of which acknowledged writes may be lost with retired nodes.
    pub(crate) fn lose_writes(&mut self, bucket: BucketKind) {
        self.lossy.insert(bucket);
    }

    /// The buckets of which acknowledged writes may be lost with retired nodes.
    pub(crate) fn lossy(&self) -> &BTreeSet<BucketKind> {
        &self.lossy
    }

    pub(crate) fn jump_clock_back(&mut self) {
        self.has_clock_jumped_back = true;
    }

    pub(crate) fn has_clock_jumped_back(&self) -> bool {
        self.has_clock_jumped_back
    }

    /// Enters a span in which some host reaches too few right clocks to outvote a wrong one.
    pub(crate) fn outvote_by_few(&mut self, from_ms: u64, to_ms: u64) {
        self.outvoted_by_few.add(from_ms, to_ms);
    }

    /// The terms on which the checkers judge the whole run.
    pub(crate) fn terms(&self, plan: &Plan, storm_ms: u64) -> Terms {
        let forgetful = self.unsynced.union(&self.excluded);
        let hosts_that_lost_power = forgetful.filter(|host| !self.lost.contains(host)).count();
        let mut lossy = self.lossy.clone();
        // A write that only one remaining node has, and has not synced, is gone with the first node that loses its power.
        if !self.lost.is_empty() && hosts_that_lost_power > 0 {
            lossy.extend(BucketKind::ALL.into_iter().filter(|bucket| *bucket != BucketKind::Fsync));
        }
        Terms {
            skew_ms: plan.skew_ms(storm_ms),
            reading_error_ms: plan.reading_error_ms(),
            rounding_ms: TICK_MS - 1,
            jump_back_ms: plan.jump_back_ms(),
            outvoted_by_few: self.outvoted_by_few.clone(),
            hosts_that_lost_power,
            is_thin: plan.is_thin(),
            lossy,
        }
    }

    /// The terms for the time before the first majority was lost.
    pub(crate) fn terms_before_loss(&self, terms: &Terms) -> Terms {
        let excluded = self.excluded.difference(&self.lost).copied().collect();
        let hosts_that_lost_power = self.unsynced_before_loss.union(&excluded).count();
        Terms { lossy: BTreeSet::new(), hosts_that_lost_power, ..terms.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Fresh;

    #[test]
    fn lost_majority_excuses_later_losses_only() {
        let mut ledger = Ledger::new(5, 6);
        ledger.admit(5);
        ledger.lose_majority(100);
        for host in [0, 1, 2] {
            ledger.exclude(host);
            ledger.lose_host(host);
        }
        ledger.lose_writes(BucketKind::Fsync);
        let terms = ledger.terms(&Plan::default(), 1_000);
        assert_eq!((terms.hosts_that_lost_power, terms.fresh(BucketKind::Fsync)), (0, Fresh::Never));
        assert_eq!(terms.fresh(BucketKind::Buffered), Fresh::Always);
        ledger.lose_unsynced(3);
        let terms = ledger.terms(&Plan::default(), 1_000);
        assert_eq!(terms.fresh(BucketKind::Buffered), Fresh::Never);
        assert_eq!(ledger.terms_before_loss(&terms).fresh(BucketKind::Buffered), Fresh::Always);
    }
}
