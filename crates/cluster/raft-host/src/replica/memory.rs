//! The part of a replica in the memory budget of its node: its table, the index of its log, and the entries that it keeps in memory.
//!
//! Invariant: while the pool of the shards is over its limit, no replica above its equal share grows by applied entries. So these
//! take at most twice that limit, however many shards the node has.

use slipring_replica::TableUsage;
use slipring_requests::Held;

use super::{Replica, ReplicaContext};

/// The memory that one entry takes in the log's index and in the WAL's index.
pub(super) const INDEX_ENTRY_BYTES: u64 = 128;

/// An entry is copied into a batch for the store, and into messages.
const COPIES_OF_ENTRY: usize = 2;
/// The clean pages of all shards' tables take at most their pool divided by this, and at most `PAGE_CACHE_BYTES_MAX` for each shard.
const PAGE_CACHE_SHARE: usize = 4;
const PAGE_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The dirty rows of a table take at most their pool divided by this, and at most `TABLE_BYTES_MAX`.
const TABLE_SHARE: usize = 4;
const TABLE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The bytes that one replica holds in the budget.
pub(super) struct LogMemory {
    /// The index, the applied entries, and the dirty and the cached rows of the table.
    history: Held,
    /// The entries that are not applied belong to running requests. A large request must not shorten the history of all shards.
    unapplied: Held,
}

impl LogMemory {
    pub(super) fn new(ctx: &ReplicaContext<'_>) -> Self {
        let budget = &ctx.shard.host.requests().clients.budget;
        Self { history: budget.shards().held(), unapplied: budget.execution().held() }
    }
}

impl Replica {
    /// Reports the memory of this replica. An entry counts even if it exceeds the budget, and the next large request then finds less room.
    pub(super) fn count_memory(&mut self) {
        let log = self.raft.log();
        let applied = self.raft.applied().0.index;
        let before_tail = self.tail.front().map_or(applied, |entry| entry.id.index.saturating_sub(1));
        let index_bytes = (log.last().index - log.base().index) * INDEX_ENTRY_BYTES;
        let table = if self.has_split() { TableUsage::default() } else { self.table.usage() };
        let log_bytes = (index_bytes + log.bytes_between(before_tail, applied)) as usize;
        self.memory.history.set(log_bytes + table.cached_bytes + table.applied_bytes);
        self.unapplied_bytes = log.bytes_between(applied, log.last().index);
        self.memory.unapplied.set(table.undo_bytes + COPIES_OF_ENTRY * self.unapplied_bytes as usize);
    }
}

/// The bytes that a replica may use for the index of its applied entries, and again for those entries themselves.
pub(super) fn history_bytes_max(ctx: &ReplicaContext<'_>) -> u64 {
    let pool = ctx.shard.host.requests().clients.budget.shards();
    if pool.bytes() <= pool.bytes_max() {
        return u64::MAX;
    }
    (pool.bytes_max() / ctx.view.layout.shards().count().max(1) / 2) as u64
}

/// The bytes of the clean pages that a leader keeps between its proposals.
pub(super) fn page_cache_bytes_max(ctx: &ReplicaContext<'_>) -> usize {
    (bytes_of_one_shard(ctx) / PAGE_CACHE_SHARE).min(PAGE_CACHE_BYTES_MAX)
}

/// The size of the dirty rows in a table at which it needs a checkpoint. `share` is the result of [`table_share`].
///
/// Usually few shards are busy, so these may use the room of the others. A table gives it back within a second.
#[inline]
pub(super) fn table_bytes_max(ctx: &ReplicaContext<'_>, share: usize) -> usize {
    let pool = ctx.shard.host.requests().clients.budget.shards();
    let bytes = if pool.bytes() < pool.bytes_max() / 2 { pool.bytes_max() / TABLE_SHARE } else { share };
    bytes.min(TABLE_BYTES_MAX)
}

/// The bytes of dirty rows that each table may hold if all shards are busy at once.
pub(super) fn table_share(ctx: &ReplicaContext<'_>) -> usize {
    bytes_of_one_shard(ctx) / TABLE_SHARE
}

fn bytes_of_one_shard(ctx: &ReplicaContext<'_>) -> usize {
    ctx.shard.host.requests().clients.budget.shards().bytes_max() / ctx.view.layout.shards().count().max(1)
}
