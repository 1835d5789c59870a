//! A leader's removal of expired and flushed keys, expired fields, dead cells and detached pages, and the backpressure that lets it
//! keep pace with the writes.
//!
//! Work counts in units: one for each record, and one for each KiB. While garbage waits, each write adds to a debt, and each removal
//! repays it. Writes wait while the debt is high. So they wait in proportion to their own size, however large the backlog is.
//!
//! Invariant: while upkeep is behind, it removes more than the writes add.
//! Source: the mutator assists of Go's garbage collector.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, limits, record_name};
use slipring_replica::{Proposal, Proposed, ShardState, changes};
use slipring_service::Kind;
use slipring_service::keyspace::ShardRecord;

use super::field_expiry::FieldExpiries;

const UNIT_BYTES: u64 = 1024;
/// A record may need two changes to disappear: its expiry, and its sweep.
const DEBT_PER_UNIT: u64 = 2;
/// Writes wait above this debt. It is also the most work of the sweeps in one entry.
const DEBT_MAX: u64 = 4096;
/// The work of one full page, and of the sweeps in an entry without debt.
const PAGE_UNITS: u64 = limits::PAGE_RECORDS_MAX as u64;
/// The work on detached pages in an entry without debt. Unlike in a sweep, each page may need its own disk read, while requests wait.
const SCATTERED_UNITS: u64 = PAGE_UNITS / 8;
/// The most keys that wait for a sweep. The GC scan finds the others.
const SWEEPS_MAX: usize = 64 * 1024;
/// The pieces of keys that a hurried search reads for one proposal, in a few milliseconds.
const HURRIED_PIECES: usize = 16;
/// The GC scan counts as behind if it removes this many units from one page.
const DENSE_UNITS: u64 = PAGE_UNITS / 8;

#[derive(Default)]
pub(super) struct Upkeep {
    fields: FieldExpiries,
    /// Whether a restore or a conversion fills the bucket, so that a hash may lack its pages.
    is_being_filled: bool,
    /// The keys that may have dead cells, by their first position.
    sweeps: BTreeMap<Position, Sweep>,
    /// The names of detached nodes.
    detached: BTreeSet<Bytes>,
    /// The next position of the GC scan, which looks for garbage that this leader has no note of. It ends at a clean page.
    gc_scan: Option<Position>,
    /// The next position of a new leader's search for unfinished sweeps, abandoned copies and expiring fields. It reads few pages, so
    /// it is far quicker than a GC scan.
    search: Option<Position>,
    /// Whether the new leader's search continues, or ended only in the last run. The next run begins to sweep what it has found.
    is_searching: bool,
    /// Whether the search is a later one, which looks only for expiring fields.
    is_search_repeated: bool,
    /// Whether eviction waits for the new leader's search.
    is_search_hurried: bool,
    /// The revision of a flush mark, and the first position whose flushed keys are not removed yet.
    flush: Option<(u64, Position)>,
    debt: u64,
    /// Whether the last run has left garbage for lack of time.
    is_behind: bool,
    is_due: bool,
    /// Whether eviction has yet to make up for the last writes.
    is_evicting: bool,
}

struct Sweep {
    next: Position,
    /// Whether the key needs another pass, because the pages before `next` may still have its header or dead cells.
    repeats: bool,
}

/// The state of a proposal before some removals.
struct Meter {
    revision: u64,
    growth: i64,
}

impl Meter {
    fn start(proposal: &Proposal<'_>) -> Self {
        Self { revision: proposal.revision(), growth: proposal.growth() }
    }

    fn removed_units(&self, proposal: &Proposal<'_>) -> u64 {
        let freed = u64::try_from(self.growth - proposal.growth()).unwrap_or(0);
        proposal.revision() - self.revision + freed / UNIT_BYTES
    }
}

impl Upkeep {
    /// The upkeep of a new leader, whose shard begins at this position.
    pub(super) fn of_new_leader(start: Position) -> Self {
        Self { search: Some(start), is_searching: true, ..Self::default() }
    }

    /// Whether the next proposal must call [`Upkeep::run`].
    pub(super) fn is_due(&self) -> bool {
        self.is_due || self.debt >= PAGE_UNITS
    }

    /// Whether only the next expiry will bring work.
    pub(super) fn is_idle(&self) -> bool {
        let has_scan = self.gc_scan.is_some() || self.search.is_some();
        !self.is_due() && self.sweeps.is_empty() && self.detached.is_empty() && !has_scan
    }

    /// No field of a hash expires before this Unix millisecond.
    pub(super) fn next_field_expiry_ms(&self) -> u64 {
        if self.is_being_filled { u64::MAX } else { self.fields.next_due_ms() }
    }

    /// Whether the last run has left hashes that were due.
    pub(super) fn has_due_fields(&self, expired_ms: u64) -> bool {
        expired_ms > 0 && !self.is_being_filled && self.fields.is_behind(expired_ms)
    }

    /// Notes whether the bucket is being filled. No command has written those keys, so a search follows from the shard's start.
    pub(super) fn follow_fill(&mut self, is_being_filled: bool, start: Position) {
        if std::mem::replace(&mut self.is_being_filled, is_being_filled) && !is_being_filled {
            self.search_again(start);
        }
    }

    fn search_again(&mut self, start: Position) {
        self.is_search_repeated |= self.search.is_none();
        self.search = Some(start);
    }

    /// Whether writes must wait for a later proposal.
    pub(super) fn holds_writes(&self) -> bool {
        self.debt > DEBT_MAX || self.is_evicting
    }

    pub(super) fn hold_for_eviction(&mut self, is_evicting: bool) {
        self.is_evicting = is_evicting;
    }

    /// Whether the last run has left expired values or dead cells.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Lets the search of a new leader go on at once, in larger steps. Returns `false` if it is over.
    pub(super) fn hurry_search(&mut self) -> bool {
        self.is_search_hurried = true;
        self.is_due |= self.is_searching;
        self.is_searching
    }

    /// Whether any part of the shard's bytes may be garbage. Only its removal tells how much.
    pub(super) fn may_have_backlog(&self) -> bool {
        self.is_behind || self.is_searching
    }

    pub(super) fn tick(&mut self) {
        self.is_due = true;
    }

    /// Begins a GC scan, unless one is under way.
    pub(super) fn begin_gc_scan(&mut self, from: Position) {
        self.gc_scan.get_or_insert(from);
    }

    /// Notes the keys whose cells an applied entry has made dead.
    pub(super) fn plan_sweeps(&mut self, cleared: &[Position]) {
        for position in cleared {
            self.plan_sweep(*position.of_cells().start());
        }
    }

    /// Notes the changes of the next entry.
    pub(super) fn note(&mut self, proposed: &Proposed) {
        self.plan_freeing(proposed.detached.iter().cloned());
        for (name, at_ms) in &proposed.field_expiries {
            self.fields.note(name, *at_ms);
        }
        if self.is_behind || !self.sweeps.is_empty() || !proposed.cleared.is_empty() {
            let values = changes::each(&proposed.changes).filter(changes::Changed::has_value);
            let records = values.filter_map(|change| change.record);
            let written: u64 = records.map(|record| 1 + record.len() as u64 / UNIT_BYTES).sum();
            self.debt += DEBT_PER_UNIT * (written + proposed.cleared.len() as u64);
        }
    }

    /// Adds removals to a proposal without other changes. Values go if they have expired at `expired_ms`.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full. The proposal has the removals that were possible.
    pub(super) fn run(
        &mut self,
        bucket: &ShardState,
        shard: &RangeInclusive<Position>,
        proposal: &mut Proposal<'_>,
        expired_ms: u64,
    ) -> Result<(), Error> {
        let meter = Meter::start(proposal);
        self.is_behind = false;
        self.is_searching = self.search.is_some() && !self.is_search_repeated;
        let expired = self.expire(bucket, shard, proposal, expired_ms);
        let flushed = self.continue_flush(bucket, shard, proposal);
        let swept = self.search(bucket, shard, proposal).and(self.sweep(proposal));
        let collected = self.continue_gc_scan(shard, proposal);
        self.plan_freeing(proposal.take_detached());
        let freed = self.free_detached(proposal);
        let purged = self.expire_fields(shard, proposal, expired_ms);
        let removed = meter.removed_units(proposal);
        self.debt = if self.is_behind { self.debt.saturating_sub(removed) } else { 0 };
        self.is_due = self.is_behind || removed > 0;
        expired.and(flushed).and(swept).and(collected).and(freed).and(purged)
    }

    fn expire(
        &mut self,
        bucket: &ShardState,
        shard: &RangeInclusive<Position>,
        proposal: &mut Proposal<'_>,
        expired_ms: u64,
    ) -> Result<(), Error> {
        // Each expired collection needs a place among the sweeps.
        if self.sweeps.len() > SWEEPS_MAX / 2 {
            return Ok(());
        }
        let before = proposal.revision();
        for name in bucket.due(shard, expired_ms)? {
            proposal.expire(&name)?;
        }
        self.is_behind |= proposal.revision() - before >= PAGE_UNITS / 2;
        Ok(())
    }

    /// Removes expired fields. This changes pages as a command does, so it must follow the removals that read the stored pages.
    fn expire_fields(
        &mut self,
        shard: &RangeInclusive<Position>,
        proposal: &mut Proposal<'_>,
        expired_ms: u64,
    ) -> Result<(), Error> {
        if expired_ms == 0 || self.is_being_filled {
            return Ok(());
        }
        self.fields.expire_due(proposal, expired_ms)?;
        self.is_behind |= self.fields.is_behind(expired_ms);
        if self.search.is_none() && self.fields.take_need_for_search(expired_ms) {
            self.search_again(*shard.start());
        }
        Ok(())
    }

    /// The position that the removal of flushed keys has reached.
    pub(super) fn flush_position(&self) -> Option<Position> {
        self.flush.map(|(_, next)| next)
    }

    fn continue_flush(
        &mut self,
        bucket: &ShardState,
        shard: &RangeInclusive<Position>,
        proposal: &mut Proposal<'_>,
    ) -> Result<(), Error> {
        let stored = bucket.flushed_until(*shard.start());
        if stored == 0
            || stored < proposal.flushed_until(*shard.start())
            || self.sweeps.len() > SWEEPS_MAX / 2
        {
            return Ok(());
        }
        let from = self.flush.filter(|(mark, _)| *mark == stored).map_or(*shard.start(), |(_, next)| next);
        self.flush = proposal.continue_flush(shard, from)?.map(|next| (stored, next));
        self.is_behind |= self.flush.is_some();
        Ok(())
    }

    fn search(
        &mut self,
        bucket: &ShardState,
        shard: &RangeInclusive<Position>,
        proposal: &mut Proposal<'_>,
    ) -> Result<(), Error> {
        let pieces = if self.is_search_hurried { HURRIED_PIECES } else { 1 };
        for _ in 0..pieces {
            let Some(from) = self.search.take() else { break };
            let mut hashes = Vec::new();
            let (deleted, rest) = bucket.tombstones(from..=*shard.end(), |name, record| {
                if record_name::is_of_object(name) {
                    proposal.doubt_object(name);
                } else if let Some(ShardRecord { kind: Kind::Hash, value, .. }) =
                    record.and_then(ShardRecord::decode)
                    && slipring_types::may_have_expiring_fields(value)
                {
                    hashes.push(Bytes::copy_from_slice(name));
                }
            })?;
            self.plan_sweeps(&deleted);
            self.search = rest;
            if !self.is_being_filled && !hashes.is_empty() {
                // Each hash may need a page from the disk, so these hashes are enough work for one proposal.
                return hashes.iter().try_for_each(|name| self.fields.look_up(proposal, name));
            }
        }
        Ok(())
    }

    fn sweep(&mut self, proposal: &mut Proposal<'_>) -> Result<(), Error> {
        let mut budget = self.debt.clamp(PAGE_UNITS, DEBT_MAX);
        let mut repeated = Vec::new();
        while budget > 0
            && let Some((first, sweep)) = self.sweeps.pop_first()
        {
            let meter = Meter::start(proposal);
            let rest = proposal.sweep(sweep.next..=*first.of_cells().end())?;
            let removed = meter.removed_units(proposal);
            let is_one_page = sweep.next == first && rest.is_none();
            let repeats = !is_one_page && (sweep.repeats || removed > 0);
            match rest {
                Some(next) => _ = self.sweeps.insert(first, Sweep { next, repeats }),
                None if repeats => repeated.push(first),
                None => {}
            }
            // A page costs its reading, even if nothing on it is dead.
            budget = budget.saturating_sub(if rest.is_some() { PAGE_UNITS } else { 1 + removed });
        }
        self.is_behind |= !self.sweeps.is_empty();
        // This proposal would read the removed cells again, so the next pass begins in a later one.
        for first in repeated {
            self.plan_sweep(first);
        }
        Ok(())
    }

    fn free_detached(&mut self, proposal: &mut Proposal<'_>) -> Result<(), Error> {
        let mut budget = self.debt.clamp(SCATTERED_UNITS, DEBT_MAX);
        let mut locked = Vec::new();
        // A node that fails leaves the list, so it blocks no other. The GC scan finds it again.
        while budget > 0
            && let Some(name) = self.detached.pop_first()
        {
            if proposal.is_detached_locked(&name) {
                locked.push(name);
            } else if proposal.free_detached(&name, slipring_types::child_pages, &mut budget)? {
                budget = budget.saturating_sub(1);
            } else {
                self.detached.insert(name);
            }
        }
        self.is_behind |= !self.detached.is_empty();
        // The next tick tries these again. They must hold back no write, because the step that ends their transaction is a write.
        self.detached.extend(locked);
        Ok(())
    }

    pub(super) fn plan_freeing(&mut self, nodes: impl IntoIterator<Item = Bytes>) {
        let room = SWEEPS_MAX.saturating_sub(self.detached.len());
        self.detached.extend(nodes.into_iter().take(room));
        self.is_due |= !self.detached.is_empty();
    }

    fn continue_gc_scan(
        &mut self,
        shard: &RangeInclusive<Position>,
        proposal: &mut Proposal<'_>,
    ) -> Result<(), Error> {
        let Some(from) = self.gc_scan.take() else { return Ok(()) };
        let meter = Meter::start(proposal);
        let rest = proposal.sweep(from..=*shard.end())?;
        let removed = meter.removed_units(proposal);
        if removed > 0 {
            self.gc_scan = Some(rest.unwrap_or(*shard.start()));
        }
        self.is_behind |= removed >= DENSE_UNITS;
        Ok(())
    }

    fn plan_sweep(&mut self, first: Position) {
        if let Some(sweep) = self.sweeps.get_mut(&first) {
            sweep.repeats = true;
        } else if self.sweeps.len() < SWEEPS_MAX {
            self.sweeps.insert(first, Sweep { next: first, repeats: false });
        } else {
            self.begin_gc_scan(first);
        }
    }
}

#[cfg(test)]
mod tests;
