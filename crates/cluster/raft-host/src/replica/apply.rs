//! Applies committed entries to the records, answers their jobs, and shortens the log.
//!
//! Invariant: the changes of an entry, the note that it is applied and the removal of old entries enter the table together, so one
//! checkpoint stores them.

use bytes::Bytes;
use slipring_model::{Error, Room, limits, record_name};
use slipring_raft::{Body, Entry, EntryId};
use slipring_replica::{Committed, Fetching, Refusal, TableUsage, changes};
use slipring_tasks::block_in_place;

use super::memory::{INDEX_ENTRY_BYTES, history_bytes_max};
use super::{Replica, ReplicaContext};
use crate::job::{Answers, Job};
use crate::queues::Proof;
use crate::store::{Applied, State};

/// One step applies about this many bytes, so that heartbeats continue.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
/// The bytes of applied entries that stay in memory.
const TAIL_BYTES: u64 = 128 * 1024;
/// A log keeps at least this many bytes, also if its bucket has many shards.
const LOG_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// On a full disk, the logs of a bucket keep only the disk's reserve divided by this.
const RESERVE_SHARE: u64 = 16;
/// A leader keeps up to this many bytes of its log for a follower that is slow but still answers.
const LOG_BYTES_MAX: u64 = 4 * limits::SHARD_LOG_BYTES;
/// The number of changes that a replica on a busy machine is assumed to apply in one tick.
const CHANGES_PER_TICK: usize = 1000;
/// The removal of a key with a usual name takes at least this many bytes.
const CHANGE_BYTES_MIN: usize = 8;
/// The bytes that a replica on a busy machine is assumed to store in one tick. The election timeout already covers a usual message.
const BYTES_PER_TICK: usize = 1024 * 1024;
/// An entry that needs this many ticks takes as long as a proposal may. Only then is it worth moving the other tasks to a cold thread.
const LONG_ENTRY_TICKS: u32 = 4;
/// The most ticks by which a large entry delays the election after a leader has fallen silent.
const ENTRY_TICKS_MAX: usize = 100;

/// The ticks that a replica may need to apply an entry. An entry cannot be applied in pieces, with heartbeats between them.
pub(super) fn ticks_for(entry: &Entry) -> u32 {
    match &entry.body {
        // The changes of a short entry need no count.
        Body::Changes { changes, .. } if changes.len() >= CHANGES_PER_TICK * CHANGE_BYTES_MIN => {
            let count = changes::each(changes).filter(|change| !change.is_blank()).count();
            let large_bytes = changes.len().saturating_sub(limits::GATHERED_BYTES_MAX);
            (count / CHANGES_PER_TICK + large_bytes / BYTES_PER_TICK).min(ENTRY_TICKS_MAX) as u32
        }
        _ => 0,
    }
}

/// The bytes of changes that the log of a shard keeps for watches and followers.
fn log_bytes(ctx: &ReplicaContext<'_>) -> u64 {
    (limits::SHARD_LOG_BYTES / u64::from(ctx.shard.id.of)).max(LOG_BYTES_MIN)
}

/// The log space for before-images. It covers all edits that would still be in the log if each contained its whole string.
pub(super) fn image_bytes_max(ctx: &ReplicaContext<'_>) -> u64 {
    log_bytes(ctx) + limits::TRANSACTION_BYTES_MAX as u64
}

/// Whether an entry contains old values for watches, in place of changes.
pub(super) fn has_before_images(entry: &Entry) -> bool {
    matches!(&entry.body, Body::Changes { changes, .. } if changes::before_images(changes).next().is_some())
}

impl Replica {
    /// Applies committed entries up to `stored_until`. Returns whether more entries wait.
    pub(super) fn apply(
        &mut self,
        ctx: &ReplicaContext<'_>,
        stored_until: u64,
        has_ticked: bool,
        answers: &mut Answers<'_>,
    ) -> Result<bool, Error> {
        let (began, is_paused) =
            (self.raft.applied().0.index, self.paused_ticks > 0 && self.raft.leader() != Some(ctx.local.me));
        if stored_until == 0 {
            // The log or the state on disk is behind the machine, so nothing else may be written before this step's append.
            return Ok(true);
        }
        // Each applied entry shortens the log by itself.
        if has_ticked && self.room_for_log(ctx) == Room::Scarce {
            self.shorten_log(ctx)?;
        }
        if has_ticked {
            self.checkpoint_if_old(ctx)?;
        }
        loop {
            self.compare(ctx);
            let applied = self.raft.applied().0.index;
            if applied >= self.whole_at && self.missing.is_none() {
                self.uncounted.take().inspect(|range| ctx.bucket.recount_within(range));
            }
            let has_more = applied < self.raft.commit() && !is_paused;
            if !has_more
                || applied >= stored_until
                || self.raft.log().bytes_between(began, applied) >= STEP_BYTES
            {
                return Ok(has_more);
            }
            let entry = self.entry(ctx, applied + 1).expect("entries stay in memory until they are applied");
            match self.apply_entry(ctx, &entry) {
                Ok(()) => self.answer_entry(ctx, entry.id, answers),
                // The next view has the split bucket, and the next tick uses it.
                Err(Refusal::Stale) => return Ok(false),
                Err(Refusal::Failed(error)) => return Err(error),
            }
        }
    }

    /// Applies the entry after the applied one.
    pub(super) fn apply_entry(&mut self, ctx: &ReplicaContext<'_>, entry: &Entry) -> Result<(), Refusal> {
        let index = entry.id.index;
        assert_eq!(index, self.raft.applied().0.index + 1, "entries are applied in order");
        assert!(index <= self.raft.commit(), "only a committed entry reaches the records");
        self.compact(ctx);
        let (mut batch, kept_from) = (self.store.batch(), self.raft.log().base().index);
        batch.remove(self.kept_from..kept_from);
        let changes = match &entry.body {
            Body::Empty => &Bytes::new(),
            Body::Changes { .. } if self.has_split() => &Bytes::new(),
            Body::Changes { changes, .. } => changes,
            Body::Voters(voters) => {
                batch.state(&State { voters: voters.clone(), ..self.state() });
                // The new voters may include a node that the layout has removed since.
                self.epoch = 0;
                &Bytes::new()
            }
        };
        let split = self.split_in(entry);
        split.iter().for_each(|split| batch.split(split));
        let mut detached = None;
        let census =
            self.census.after(changes, |change| super::detached::note(&self.detached, &mut detached, change));
        batch.applied(&Applied { id: entry.id, totals: entry.totals, kept_from }, &census);
        if let Some(names) = &detached {
            batch.detached(names);
        }
        let ticks = ticks_for(entry);
        let apply = || {
            if self.has_split() {
                // The table belongs to the lower half now.
                batch.apply_unlogged(ctx.disk())?;
                return Ok(TableUsage::default());
            }
            let fetching = Fetching { missing: self.missing.clone(), is_ahead: index <= self.whole_at };
            ctx.bucket.apply(&self.table, Committed { changes, fetching: &fetching, notes: &batch.writes() })
        };
        let usage = if ticks >= LONG_ENTRY_TICKS { block_in_place(apply) } else { apply() }?;
        let post_commit = self.leader.as_mut().and_then(|leader| leader.in_flight.end(entry.id));
        self.set_census(ctx, census);
        let is_author = post_commit.is_some();
        // A job of this entry may have written an expired key again, and its events must come later.
        if let Some((leader, post_commit)) = self.leader.as_mut().zip(post_commit) {
            leader.follow_commit(ctx, post_commit);
        }
        if let Some(observer) = self.leader.as_ref().and_then(|leader| leader.observer.as_ref()) {
            observer.applied(changes);
        }
        if let Some(names) = detached {
            self.detached = names;
        }
        // The followers hear of the commit only after this step.
        self.raft.extend_election_timeout(ticks);
        self.kept_from = kept_from;
        if has_before_images(entry) {
            self.last_images = index;
        }
        // A restore skips revisions. The index must see that gap, so that even the watchers of quiet keys get their error.
        let before = match changes::each(changes).next() {
            Some(first) if first.is_blank() => entry.totals.revision - changes::each(changes).count() as u64,
            _ => self.raft.applied().1.revision,
        };
        let revisions = before..entry.totals.revision;
        let changed_keys = changes::each(changes)
            .filter(changes::Changed::changes_key)
            .map(|change| change.name)
            .chain(changes::edits(changes).map(|edits| edits.name))
            .map(record_name::key_of);
        ctx.shard.watches.lock().note(revisions, changed_keys);
        self.note_applied_deletions(ctx, changes, entry.totals.revision);
        self.raft.note_applied();
        // A later checkpoint would overwrite a newer vote with the vote stored beside the voters. And the halves of a split need an
        // empty table.
        let is_urgent = matches!(entry.body, Body::Voters(_)) || split.is_some();
        self.checkpoint_if_due(ctx, usage, is_urgent)?;
        if let Some(split) = split {
            self.finish_split(ctx, split, is_author);
        }
        let log = self.raft.log();
        let tail_bytes = TAIL_BYTES.min(history_bytes_max(ctx));
        while self
            .tail
            .pop_front_if(|entry| log.bytes_between(entry.id.index - 1, index) > tail_bytes)
            .is_some()
        {}
        Ok(())
    }

    /// Compacts the log without a new entry. If the log itself has filled the disk, no write would produce an entry.
    fn shorten_log(&mut self, ctx: &ReplicaContext<'_>) -> Result<(), Error> {
        self.compact(ctx);
        let kept_from = self.raft.log().base().index;
        if kept_from <= self.kept_from {
            return Ok(());
        }
        self.checkpoint_table()?;
        let mut batch = self.store.batch();
        batch.remove(self.kept_from..kept_from);
        batch.applied(&Applied { kept_from, ..self.applied() }, &self.census);
        batch.apply_unlogged(ctx.disk())?;
        self.kept_from = kept_from;
        Ok(())
    }

    fn compact(&mut self, ctx: &ReplicaContext<'_>) {
        // Slow followers need the split entry, and watches need the entries before it.
        if self.has_split() {
            return;
        }
        let (log, shards) = (self.raft.log(), u64::from(ctx.shard.id.of));
        let entries = ctx.shard.host.log_entries / shards;
        let bytes = log_bytes(ctx);
        // Each pop from a queue adds an entry. So on a full disk, a growing log would use up the space that consumers need.
        let bytes = match self.room_for_log(ctx) {
            // A before-image must not push the edits that need it out of the log.
            Room::Ample if self.last_images > log.base().index => bytes + image_bytes_max(ctx),
            Room::Ample => bytes,
            Room::Scarce | Room::Spent => {
                bytes.min((ctx.disk().space().reserve / RESERVE_SHARE / shards).max(TAIL_BYTES))
            }
        };
        let entries = entries.min(history_bytes_max(ctx) / INDEX_ENTRY_BYTES);
        let (applied, slowest) =
            (self.raft.applied().0.index, self.raft.slowest_follower().unwrap_or(u64::MAX));
        let lacks_room = ctx.disk().room(0) != Room::Ample || history_bytes_max(ctx) < u64::MAX;
        let mut holds = ctx.shard.holds.lock();
        if lacks_room {
            holds.release_silent(ctx.local.now());
        }
        let slowest = slowest.min(holds.compactable(log, ctx.shard.id.of, ctx.tick.now));
        drop(holds);
        let may_go = |index: &u64| {
            let kept = log.bytes_between(*index, applied);
            kept > LOG_BYTES_MAX || *index <= slowest && (kept > bytes || applied - index >= entries)
        };
        if let Some(base) = (log.base().index + 1..=applied).take_while(may_go).last() {
            self.raft.compact(base);
        }
    }

    /// Answers the jobs that waited for the entry at this index.
    fn answer_entry(&self, ctx: &ReplicaContext<'_>, applied: EntryId, answers: &mut Answers<'_>) {
        ctx.shard.queues.lock().note_commit(applied.term, applied.index);
        let is_due = |proof: &Proof| matches!(proof, Proof::Entry(id) if id.index == applied.index);
        while let Some((proof, jobs)) = ctx.shard.take_ran(is_due) {
            if proof == Proof::Entry(applied) {
                jobs.into_iter().for_each(|job| answers.give(job, Ok(())));
            } else {
                // Another leader's entry has this index, so these jobs have had no effect.
                run_again(ctx, jobs, answers);
            }
        }
    }
}

/// Gives jobs that have had no effect to the next leader.
pub(super) fn run_again(ctx: &ReplicaContext<'_>, jobs: Vec<Job>, answers: &mut Answers<'_>) {
    let own: Vec<Job> = jobs.into_iter().filter_map(|job| answers.send_back(job)).collect();
    let mut queues = ctx.shard.queues.lock();
    queues.put_back(own.into_iter());
    ctx.shard.wake(&queues);
}
