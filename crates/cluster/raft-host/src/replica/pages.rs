//! Pages of records: the one way in which a replica gets records that its log cannot give it.
//!
//! Pages repair a new replica, a replica that has fallen out of the leader's log, a damaged record and a range that differs. The
//! replica keeps following the log while it fetches, and the fetch continues after a restart or with another leader.
//!
//! Invariant: a page is stored only if it is not older than the replica's applied entry. Applying entries again on a newer page
//! ends in the same state, because a splice skips a newer record, and a whole record takes it back to where the later splices apply.

use std::ops::RangeInclusive;

use slipring_model::{Error, NodeId, Position, record_name};
use slipring_queue::saved::recount;
use slipring_raft::EntryId;
use slipring_replica::{Refusal, ShardPage, UnfinishedFetch, is_damage};
use slipring_storage::{RecordSpace, Unreadable};
use slipring_tasks::block_in_place;
use slipring_types::has_all_pages;
use xxhash_rust::xxh3::Xxh3Default;

use super::{Replica, ReplicaContext};
use crate::message::{Page, RangeChecksum};
use crate::store::{Gap, State};

/// A replica waits this many ticks for a page before it applies entries again.
pub(super) const PAUSE_TICKS: u8 = 5;
/// The pause doubles up to this length while pages arrive too late, as on a narrow link.
const PAUSE_TICKS_MAX: u8 = 80;

impl Replica {
    /// The leader to ask for a page, the range of the page, and the applied index.
    pub(crate) fn begin_page(
        &mut self,
        ctx: &ReplicaContext<'_>,
    ) -> Option<(NodeId, RangeInclusive<Position>, u64)> {
        let leader = self.raft.leader().filter(|leader| *leader != ctx.local.me)?;
        let range =
            self.range_to_fetch(ctx).filter(|_| ctx.local.has_room(ctx.local.me, &ctx.bucket.policy))?;
        self.paused_ticks = self.page_ticks;
        Some((leader, range, self.raft.applied().0.index))
    }

    /// Stores the page for a range, if one has arrived. Returns whether it was stored.
    pub(crate) fn end_page(
        &mut self,
        ctx: &ReplicaContext<'_>,
        range: &RangeInclusive<Position>,
        page: Option<Page>,
    ) -> bool {
        self.paused_ticks = 0;
        ctx.shard.wake_replica();
        let is_late = page.as_ref().is_some_and(|page| page.applied < self.raft.applied().0.index);
        let ticks = if is_late { 2 * self.page_ticks } else { self.page_ticks - 1 };
        self.page_ticks = ticks.clamp(PAUSE_TICKS, PAUSE_TICKS_MAX);
        let is_valid = |page: &Page| {
            let goes_on = page.next.is_none_or(|next| range.contains(&next) && next > *range.start());
            goes_on && !is_late && self.raft.leader() != Some(ctx.local.me)
        };
        let Some(page) = page.filter(is_valid).filter(|_| self.failure.is_none()) else { return false };
        let (from, to) = (*range.start(), page.next.map_or(*range.end(), |next| Position(next.0 - 1)));
        let (mut batch, whole_at) = (self.store.batch(), self.whole_at.max(page.applied));
        batch.state(&State { whole_at, ..self.state() });
        let next = match ctx.bucket.replace_range(from..=to, &page.records, &batch.writes()) {
            Ok(rest) => rest.or(page.next),
            Err(Refusal::Failed(error)) if !is_damage(&error) => {
                self.failure = Some(error);
                return false;
            }
            Err(_) => return false,
        };
        ctx.local.stores.syncer.mark_dirty();
        (self.whole_at, self.is_state_changed) = (whole_at, true);
        self.uncounted = Some(hull(self.uncounted.take(), from..=to));
        for pending in [&mut self.missing, &mut self.differing]
            .into_iter()
            .filter(|pending| pending.as_ref() == Some(range))
        {
            *pending = next.map(|next| next..=*range.end());
        }
        self.examine(ctx);
        true
    }

    /// The first records of a range, for a replica that has applied this index.
    pub(crate) fn page(
        &self,
        ctx: &ReplicaContext<'_>,
        range: RangeInclusive<Position>,
        applied: u64,
        records_max: usize,
    ) -> Result<Page, Error> {
        let (own, all) = (self.raft.applied().0.index, ctx.range());
        if !self.is_readable() || own < applied || !all.contains(range.start()) || !all.contains(range.end())
        {
            return Err(Error::unavailable(
                "this replica does not have the records of that range; ask again",
            ));
        }
        let ShardPage { records, next } = ctx.bucket.short_page(range, records_max)?;
        Ok(Page { applied: own, records, next })
    }

    /// Prepares for the loss of a damaged table: writes the state again, and notes the records that it must fetch.
    ///
    /// # Errors
    /// The table must stay for now, because no other replica is known to have its records.
    pub(crate) fn give_up(&mut self, ctx: &ReplicaContext<'_>, part: &Unreadable) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)?;
        // The writes below must come after those of all applied entries.
        self.checkpoint_table()?;
        if let Some(range) =
            overlap(RecordSpace::unreadable(part, ctx.bucket.id), &ctx.range()).filter(|_| !self.has_split())
        {
            if ctx.shard.leader().is_none_or(|leader| leader.node == ctx.local.me)
                || self.raft.leader().is_none()
            {
                return Err(no_other_copy(ctx));
            }
            self.lose(ctx, range);
            // Without the table, any older version of a record may appear again.
            self.gap = Gap { after: 0, until: self.raft.applied().1.revision };
        }
        let ((log, positions), mut batch) = (self.store.places(), self.store.batch());
        if overlap(part.within(log), &positions).is_some() {
            self.raft.skip_damage(u64::MAX);
            batch.remove(self.tail.iter().map(|entry| entry.id.index));
            self.tail.iter().for_each(|entry| batch.entry(entry));
            batch.recovery(&self.recovery);
            // This note must not outlast its records. The engine flushes both before it drops the table.
            let mut unlogged = self.store.batch();
            unlogged.applied(&self.applied(), &self.census);
            self.inheritance.iter().for_each(|inheritance| unlogged.split(&inheritance.split));
            unlogged.apply_unlogged(ctx.disk()).inspect_err(|error| self.failure = Some(error.clone()))?;
        }
        batch.gap(self.gap);
        batch.state(&self.state());
        batch.apply(ctx.disk()).inspect_err(|error| self.failure = Some(error.clone()))
    }

    /// Applies the whole log, as the first step of an unsafe recovery.
    pub(crate) fn commit_alone(&mut self, ctx: &ReplicaContext<'_>) -> Result<(), Error> {
        self.raft.commit_alone();
        self.paused_ticks = 0;
        let applied = (|| {
            while self.apply(ctx, u64::MAX, false, &mut ctx.shard.answers())? {}
            if self.raft.applied().0 != self.raft.log().last() {
                return Err(Error::unavailable("the partitions were just split"));
            }
            self.checkpoint_table()
        })();
        applied.inspect_err(|error| self.failure = Some(error.clone()))
    }

    /// Makes this replica the only voter, with its present records. An engine flush must have followed [`Replica::commit_alone`].
    pub(crate) fn take_over_alone(
        &mut self,
        ctx: &ReplicaContext<'_>,
        beyond: EntryId,
        revision: u64,
    ) -> Result<(), Error> {
        if !self.is_readable() {
            self.uncounted = Some(ctx.range());
            block_in_place(|| self.remove_torn_keys(ctx))?;
        }
        super::ledger::report_unsettled(ctx, self.raft.applied().1.time_ms);
        self.raft.take_over_alone(beyond, revision, &mut self.effects);
        self.take_effects(ctx);
        self.update_recovery(ctx);
        let mut batch = std::mem::replace(&mut self.unstored, self.store.batch());
        // In the same batch: after a crash, the only voter could never fetch the records that a new log lacks.
        self.missing = None;
        self.whole_at = 0;
        batch.state(&self.state());
        self.examine(ctx);
        batch.apply(ctx.disk()).inspect_err(|error| self.failure = Some(error.clone()))
    }

    fn remove_torn_keys(&self, ctx: &ReplicaContext<'_>) -> Result<(), Refusal> {
        let last = match self.raft.applied().1.revision {
            // The records are as a lost log has left them.
            0 if self.whole_at == 0 => u64::MAX,
            revision => revision,
        };
        let fetch = UnfinishedFetch {
            missing: self.missing.clone(),
            whole_revision: self.gap.after,
            applied: self.gap.until + 1..=last,
        };
        ctx.bucket.remove_torn_keys(&ctx.range(), &fetch, has_all_pages, recount, &mut |name| {
            tracing::error!(
                bucket = %ctx.bucket.name,
                key = %record_name::key_of(name).escape_ascii(),
                "the last copy of a key is incomplete, so the key is deleted; restore it from a backup"
            );
        })
    }

    pub(super) fn range_to_fetch(&self, ctx: &ReplicaContext<'_>) -> Option<RangeInclusive<Position>> {
        let damaged = || ctx.bucket.first_damage(&ctx.range()).map(|position| position..=position);
        self.missing.clone().or_else(|| self.differing.clone()).or_else(damaged).filter(|_| !self.has_split())
    }

    /// Marks a range as missing, because its records do not match the log.
    pub(super) fn lose(&mut self, ctx: &ReplicaContext<'_>, range: RangeInclusive<Position>) {
        self.missing = Some(hull(self.missing.take(), range));
        self.is_state_changed = true;
        self.examine(ctx);
    }

    /// Compares the records with the leader's checksum, if the checksum belongs to the applied entry.
    pub(super) fn compare(&mut self, ctx: &ReplicaContext<'_>) {
        let applied = self.raft.applied().0.index;
        let Some(RangeChecksum { applied: at, from, to, sum }) =
            self.sum.take_if(|sum| sum.applied <= applied)
        else {
            return;
        };
        let is_inside = [from, to].iter().all(|position| ctx.range().contains(position)) && from <= to;
        if at < applied || !is_inside || !self.is_readable() || self.differing.is_some() {
            return;
        }
        // Damage is noted and mended on its own.
        let Ok(page) = ctx.bucket.shard_page(from..=to) else { return };
        ctx.shard.host.metrics.comparisons.inc();
        if page.next.is_some() || checksum_of(&page) != sum {
            ctx.shard.host.metrics.differences.inc();
            let (bucket, shard) = (&ctx.bucket.name, ctx.shard.id.number);
            tracing::error!(%bucket, shard, "some records differ from the leader's, and are fetched again; check the disks");
            self.differing = Some(from..=to);
        }
    }
}

pub(super) fn checksum_of(page: &ShardPage) -> u64 {
    let mut sum = Xxh3Default::new();
    for part in page.records.iter().flat_map(|(name, record)| [name, record]) {
        sum.update(&(part.len() as u64).to_le_bytes());
        sum.update(part);
    }
    sum.digest()
}

pub(crate) fn no_other_copy(ctx: &ReplicaContext<'_>) -> Error {
    Error::unavailable(format!(
        "no other replica of the bucket {} is known to have these records",
        ctx.bucket.name
    ))
}

/// The positions that two ranges share.
pub(crate) fn overlap(
    one: Option<RangeInclusive<Position>>,
    other: &RangeInclusive<Position>,
) -> Option<RangeInclusive<Position>> {
    let one = one?;
    Some(*one.start().max(other.start())..=*one.end().min(other.end())).filter(|shared| !shared.is_empty())
}

pub(super) fn hull(
    one: Option<RangeInclusive<Position>>,
    other: RangeInclusive<Position>,
) -> RangeInclusive<Position> {
    one.map_or(other.clone(), |one| *one.start().min(other.start())..=*one.end().max(other.end()))
}
