//! The part of a leader that its jobs see. `run_job` runs pipelines with it, `participant` the steps of transactions, and `admin_tasks`
//! the rest.

use slipring_model::Position;
use slipring_raft::Raft;

use super::receipts::EarlierReceipts;
use super::watched_keys::RecentDeletions;
use crate::waiters::Waiters;

/// What the jobs of a proposal may read of their leader.
pub(super) struct JobRunner<'r> {
    pub(super) raft: &'r Raft,
    pub(super) deletions: &'r RecentDeletions,
    /// The position that the removal of flushed keys has reached.
    pub(super) flush_position: Option<Position>,
    pub(super) earlier: Option<&'r EarlierReceipts>,
    /// Present for writes, if any client is blocked.
    pub(super) waiters: Option<&'r Waiters>,
}
