//! What a leader borrows from its replica, so that the leader's state stays apart from the state that every role has.

use std::ops::RangeInclusive;

use slipring_model::Position;
use slipring_raft::{Effect, Raft};
use slipring_replica::ShardTable;

/// The parts of its replica that a leader uses to propose.
pub(super) struct OwnLog<'r> {
    pub(super) raft: &'r mut Raft,
    pub(super) effects: &'r mut Vec<Effect>,
    pub(super) table: &'r ShardTable,
    /// The keys that may need a migration.
    pub(super) unmigrated: &'r mut Option<RangeInclusive<Position>>,
    pub(super) uses_leases: bool,
    pub(super) page_cache_bytes: usize,
}
