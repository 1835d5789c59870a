//! The time in which the layout group has lost its majority, as the operator sees it.

use std::collections::BTreeSet;

/// An outage of the layout group, and the work that it leaves for the operator.
#[derive(Default)]
pub(crate) struct Outage {
    /// Since when no node leads the group, and none could.
    pub(crate) since_ms: Option<u64>,
    /// Whether the operator waits, so that the data path is tested without a leader.
    pub(crate) is_prolonged: bool,
    /// Lost hosts that the operator has not given up yet.
    pub(crate) not_given_up: BTreeSet<usize>,
    /// How long after that the lost hosts come back; never when absent.
    pub(crate) back_ms: Option<u64>,
    /// Hosts that the recovered layout does not contain: they start again as new nodes.
    pub(crate) forgotten: BTreeSet<usize>,
    /// Whether the lost hosts may be running again.
    pub(crate) is_majority_back: bool,
    /// Hosts that have followed a leader of the returned majority, because they had not heard of the recovery.
    pub(crate) misled: BTreeSet<usize>,
}
