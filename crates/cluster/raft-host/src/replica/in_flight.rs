//! The entries that a leader has proposed and not applied, and the moment at which the next one may follow them.
//!
//! Between zones a commit takes many milliseconds, so the leader executes ahead: the next proposal runs on top of these entries.
//!
//! Invariant: they are exactly the entries of the leader's log after its applied one, unless it takes no proposals.
//! Source: MemoryDB (Taleb et al., 2024) holds replies back in the same way.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Moment, Position, Room, planted};
use slipring_raft::{EntryId, Raft};
use slipring_replica::locks::Locks;
use slipring_replica::{Proposal, ShardTable, Workspace};
use slipring_ring::SplitStage;
use slipring_service::{Context, KeyEvent};
use slipring_types::PACKING_LEVEL;

use super::apply::image_bytes_max;
use super::own_log::OwnLog;
use super::{ReplicaContext, lock_waits};
use crate::queues::ROUND_SPACING;

/// No proposal begins while this many entries, or `BYTES_MAX` bytes, are in flight.
const ENTRIES_MAX: usize = 64;
const BYTES_MAX: u64 = 4 * 1024 * 1024;
/// No proposal begins behind an entry of this age. The majority may be gone, and a write that has not run can still be rejected.
const AGE_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct InFlight {
    entries: VecDeque<OwnEntry>,
    /// The workspace for proposals, on top of the shard's table.
    workspace: Workspace,
    /// The workspace for reads while the pages in the shard's table are ahead of the applied state.
    behind: Workspace,
    /// The locks after the last entry.
    pub(super) locks: Locks,
    /// Whether the shard has, or has had, transactions across shards. A bucket's only shard has them while it prepares its split.
    pub(super) has_locks: bool,
    /// The revision of the last flush mark that the leader has proposed.
    pub(super) flushed_until: u64,
    /// Whether a waiting job needs all entries applied.
    pub(super) needs_drain: bool,
    /// Whether the last proposal has left jobs for lack of room.
    pub(super) was_full: bool,
}

struct OwnEntry {
    id: EntryId,
    began: Moment,
    post_commit: PostCommit,
}

/// What follows the commit of an entry.
#[derive(Default)]
pub(super) struct PostCommit {
    /// The keys that it removes because they have expired.
    pub(super) expired: Vec<Bytes>,
    /// The keys that it evicts.
    pub(super) evicted: Vec<Bytes>,
    /// The events of the expired fields that it removes without a command.
    pub(super) events: Vec<KeyEvent>,
    /// The keys whose cells the entry makes dead. A sweep judges by the stored headers, so it would find none before the entry is applied.
    pub(super) cleared: Vec<Position>,
    /// Whether it removes garbage.
    pub(super) has_upkeep: bool,
}

impl InFlight {
    pub(super) fn new(table: &ShardTable) -> Self {
        Self { workspace: Workspace::on(table), ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether an entry in flight removes garbage. Upkeep searches the stored records, so it would find that garbage again.
    pub(super) fn has_upkeep(&self) -> bool {
        self.entries.iter().any(|entry| entry.post_commit.has_upkeep)
    }

    /// A view for reads of the applied state.
    #[inline]
    pub(super) fn begin_reads<'b>(
        &'b mut self,
        ctx: &ReplicaContext<'b>,
        own: &OwnLog<'_>,
        context: Context,
    ) -> Proposal<'b> {
        self.workspace.limit_cache(own.page_cache_bytes);
        let workspace = if self.entries.is_empty() { &mut self.workspace } else { &mut self.behind };
        let mut proposal = Proposal::new(ctx.bucket, own.raft.applied().1.revision, context, workspace);
        self.has_locks |= confine(ctx, &mut proposal);
        if self.has_locks {
            proposal.use_locks(&mut self.locks);
        }
        proposal
    }

    /// Frees the buffers that a busy shard uses again.
    pub(super) fn shrink(&mut self) {
        self.workspace.shrink();
        self.behind.shrink();
    }

    /// A proposal for changes, on top of the entries in flight.
    #[inline]
    pub(super) fn begin_writes<'b>(
        &'b mut self,
        ctx: &ReplicaContext<'b>,
        own: &OwnLog<'b>,
        context: Context,
    ) -> Proposal<'b> {
        let log = own.raft.log();
        // Planted bug: a new leader runs requests on a state that lacks earlier entries.
        assert!(
            self.is_empty() == (own.raft.applied().0 == log.last()) || planted("RunBeforeApplied"),
            "a proposal begins on the state after the last entry"
        );
        self.workspace.limit_cache(own.page_cache_bytes);
        let mut proposal = Proposal::new(ctx.bucket, log.totals().revision, context, &mut self.workspace);
        self.has_locks |= confine(ctx, &mut proposal);
        if self.has_locks {
            lock_waits::reserve(ctx, &mut self.locks);
            proposal.use_locks(&mut self.locks);
        }
        let log_start = log.at(log.base().index).map_or(0, |(_, totals)| totals.revision);
        proposal.follow_entries(own.table);
        proposal.allow_changes(ctx.room_of_others());
        proposal.allow_splices(log_start, image_bytes_max(ctx) as usize);
        if !ctx.view.layout.is_being_filled(ctx.bucket.id) {
            proposal.allow_detaching();
        }
        if ctx.view.layout.has_used(PACKING_LEVEL) {
            proposal.allow_packing();
        }
        proposal.follow_flush(self.flushed_until);
        if ctx.view.layout.records_edits(ctx.bucket.id) {
            proposal.record_edits();
        }
        proposal
    }

    pub(super) fn push(&mut self, id: EntryId, began: Moment, post_commit: PostCommit) {
        assert!(
            self.entries.back().is_none_or(|last| last.id == EntryId { index: id.index - 1, ..id }),
            "an entry is computed on the state after its predecessor"
        );
        self.entries.push_back(OwnEntry { id, began, post_commit });
    }

    /// Removes the oldest entry, if it is `applied`. Another leader's entry may have taken its index, but then has another term.
    pub(super) fn end(&mut self, applied: EntryId) -> Option<PostCommit> {
        self.entries.pop_front_if(|first| first.id == applied).map(|first| first.post_commit)
    }

    /// The moment from which the next proposal of writes may begin. `None` if it must wait for a commit.
    pub(super) fn next_proposal(
        &self,
        ctx: &ReplicaContext<'_>,
        raft: &Raft,
        are_writes_held: bool,
    ) -> Option<Moment> {
        if !raft.accepts_changes() {
            return None;
        }
        let now = ctx.tick.now;
        let Some((first, last)) = self.entries.front().zip(self.entries.back()) else {
            return Some(Moment(0));
        };
        let must_wait = self.needs_drain
            // The only voter syncs one batch at a time, so smaller entries would be committed no earlier.
            || raft.is_only_voter() && !self.was_full
            || self.entries.len() >= ENTRIES_MAX
            || raft.log().bytes_between(first.id.index - 1, last.id.index) >= BYTES_MAX
            || now.since(first.began) >= AGE_MAX
            || are_writes_held
            // The room for a change is judged by the stored records.
            || ctx.disk().room(BYTES_MAX) != Room::Ample
            || ctx.room_of_others() != Room::Ample;
        // Where a commit is quicker than the spacing, the writes that arrive during it share the next entry.
        (!must_wait).then(|| if self.was_full { now } else { last.began.after(ROUND_SPACING) })
    }
}

/// Confines a proposal to this shard. Returns whether the shard may have transactions across shards.
#[inline]
fn confine(ctx: &ReplicaContext<'_>, proposal: &mut Proposal<'_>) -> bool {
    proposal.confine_to(ctx.range());
    if matches!(ctx.view.layout.split_stage(ctx.bucket.id), Some(SplitStage::Preparing { .. })) {
        proposal.prepare_for_shards(2 * ctx.shard.id.of);
    }
    ctx.shard.id.of > 1 || proposal.has_neighbours()
}
