//! A leader runs all waiting writes in one proposal, which becomes one entry.
//!
//! A proposal runs on top of the entries in flight, and has five stages: begin, chores, jobs, close, and append.
//!
//! Invariant: a job is answered after its entry is applied. If it has none, it is answered after the entries that it has read are
//! applied, and after a round that began after its run, or under a lease that was still valid after its run.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Moment, Room, planted};
use slipring_raft::{EntryId, Notes, Totals};
use slipring_replica::Proposed;
use slipring_tasks::warn_limited;

use super::ReplicaContext;
use super::in_flight::PostCommit;
use super::job_runner::JobRunner;
use super::leader::Leader;
use super::own_log::OwnLog;
use super::reads::round_for;
use super::receipts::EarlierReceipts;
use super::run_job::{CHANGED_BYTES_MAX, JobBatch, SortedJobs};
use super::time::entry_time_ms;
use crate::job::{Answers, Job, Task};
use crate::message::AdminTask;
use crate::queues::Proof;

/// From this size on, the commit of an entry may take a millisecond more for each `COMMIT_BYTES_PER_MS`.
const LARGE_ENTRY_BYTES: usize = 4 * CHANGED_BYTES_MAX;
const COMMIT_BYTES_PER_MS: usize = 16 * 1024;

/// The circumstances under which a proposal has run.
#[derive(Clone, Copy)]
pub(super) struct Basis {
    pub(super) began: Moment,
    /// The reading of the shard's clock.
    pub(super) now_ms: u64,
    /// The revision and the size before its changes, and the time of its entry.
    pub(super) totals: Totals,
    /// Whether it removes garbage.
    pub(super) has_upkeep: bool,
}

#[derive(Default)]
struct NewEntry {
    changes: Bytes,
    notes: Notes,
    post_commit: PostCommit,
}

impl Leader {
    /// Runs writes, and appends their entry. Returns the proof that the finished jobs must wait for.
    pub(super) fn propose(
        &mut self,
        ctx: &ReplicaContext<'_>,
        log: &mut OwnLog<'_>,
        jobs: VecDeque<Job>,
        earlier: Option<&EarlierReceipts>,
        is_upkeep_due: bool,
        answers: &mut Answers<'_>,
    ) -> (Option<Proof>, SortedJobs) {
        // Begin.
        let began = ctx.local.now();
        let context = self.time.context(ctx, began, log.raft.log().totals(), false);
        let now_ms = context.now_ms;
        let mut proposal = self.in_flight.begin_writes(ctx, log, context);

        // Chores.
        let before = self.chores.run(ctx, log, &mut proposal, &mut self.ledger, is_upkeep_due);
        let has_upkeep = proposal.revision() > before.revision;
        let least_ms = least_time_ms(&jobs).max(self.ledger.finished_ms());
        let time_ms = entry_time_ms(ctx, now_ms, before.time_ms, least_ms);
        self.ledger.remove_finished(&mut proposal);
        self.chores.enforce_limit(
            ctx,
            &mut proposal,
            &self.ledger,
            before.bytes,
            log.raft.applied().1.revision,
        );

        // Jobs.
        let is_held = self.chores.upkeep.holds_writes();
        let mut batch = JobBatch::new(jobs, &mut self.ledger, began, time_ms);
        if is_held {
            ctx.shard.host.metrics.write_stalls.inc_by((!batch.sorted.waiting.is_empty()).into());
        } else {
            let flush_position = self.chores.upkeep.flush_position();
            let waiters = Some(&self.waiters).filter(|waiters| !waiters.is_empty());
            let runner =
                JobRunner { raft: log.raft, deletions: &self.deletions, flush_position, earlier, waiters };
            runner.run_all(ctx, &mut proposal, &mut batch, answers);
        }
        let mut sorted = batch.sorted;

        // Close.
        if !ctx.view.layout.is_being_filled(ctx.bucket.id)
            && let Err(error) = proposal.end_hollow_keys()
        {
            warn_limited!(bucket = %ctx.bucket.name, %error, "a key whose cells have all expired could not be removed");
        }
        let mut proposed = proposal.finish();
        let is_count_due = self.chores.recount.as_mut().is_some_and(|recount| recount.note(&proposed));
        self.in_flight.needs_drain = is_count_due || proposed.needs_drain;
        self.in_flight.flushed_until = proposed.flushed_until;
        self.in_flight.was_full = !sorted.waiting.is_empty() && !is_held;
        self.close(ctx, &mut proposed);

        // Append.
        let must_log_time = self.time.must_log_lag(ctx, now_ms)
            || least_ms > 0 && passes_time(ctx, &sorted.done, before.time_ms, time_ms);
        if proposed.changes.is_empty() && !must_log_time {
            // Planted bug: a leader answers a request that has read an entry in flight, before that entry is committed.
            let has_seen = proposed.has_seen_in_flight && !planted("ReplyBeforeCommit");
            let seen = if has_seen { log.raft.log().last().index } else { 0 };
            let round = (!sorted.done.is_empty()).then(|| round_for(ctx, log, &sorted.done));
            return (round.map(|round| Proof::ReadIndex { round, seen, is_of_reads: false, began }), sorted);
        }
        allow_for_large_entry(ctx, &proposed, &mut sorted.done);
        let notes = Notes { receipts: std::mem::take(&mut sorted.receipts).finish(), ..Notes::default() };
        let basis = Basis { began, now_ms, totals: Totals { time_ms, ..before }, has_upkeep };
        (Some(Proof::Entry(self.append(ctx, log, proposed, notes, basis))), sorted)
    }

    /// Notes a finished proposal, whether or not it becomes an entry.
    fn close(&mut self, ctx: &ReplicaContext<'_>, proposed: &mut Proposed) {
        self.wake_for(ctx, proposed);
        self.in_flight.needs_drain |= self.chores.note_for_limit(proposed);
    }

    /// Appends the entries of a proposal. Returns the last one.
    pub(super) fn append(
        &mut self,
        ctx: &ReplicaContext<'_>,
        log: &mut OwnLog<'_>,
        proposed: Proposed,
        notes: Notes,
        Basis { began, now_ms, totals, has_upkeep }: Basis,
    ) -> EntryId {
        assert!(proposed.revision >= totals.revision, "revisions never fall along a log");
        self.chores.note(ctx, &proposed, now_ms);
        self.deletions.note(if proposed.has_removals { &proposed.changes } else { &[] }, proposed.revision);
        self.has_compared_all = false;
        let clock = self.time.note(&proposed, now_ms, totals.time_ms);
        let Proposed { changes, revision, growth, expired, evicted, events, cleared, before_images, .. } =
            proposed;
        // Before-images change nothing, so a later leader may keep them without the entry that follows.
        for changes in before_images {
            let notes = Notes { clock, ..Notes::default() };
            self.append_entry(
                ctx,
                log,
                totals,
                began,
                NewEntry { changes: changes.into(), notes, ..NewEntry::default() },
            );
        }
        let totals = Totals { revision, bytes: totals.bytes.saturating_add_signed(growth), ..totals };
        let post_commit = PostCommit { expired, evicted, events, cleared, has_upkeep };
        self.append_entry(
            ctx,
            log,
            totals,
            began,
            NewEntry { changes, notes: Notes { clock, ..notes }, post_commit },
        )
    }

    fn append_entry(
        &mut self,
        ctx: &ReplicaContext<'_>,
        log: &mut OwnLog<'_>,
        totals: Totals,
        began: Moment,
        NewEntry { changes, notes, post_commit }: NewEntry,
    ) -> EntryId {
        ctx.shard.host.metrics.entries.inc();
        ctx.shard.host.metrics.entry_bytes.inc_by((changes.len() + notes.receipts.bytes()) as u64);
        ctx.shard.host.seen_time.note(ctx.local, totals.time_ms);
        let id = log.raft.propose(totals, (changes, notes), log.effects);
        assert_eq!(id.term, self.term, "a leader appends only in its own term");
        self.in_flight.push(id, began, post_commit);
        id
    }
}

/// Gives the jobs that have run the time to replicate a large value. They could otherwise only end as unknown.
fn allow_for_large_entry(ctx: &ReplicaContext<'_>, proposed: &Proposed, done: &mut [Job]) {
    let bytes = proposed.changes.len() + proposed.before_images.iter().map(Vec::len).sum::<usize>();
    if bytes < LARGE_ENTRY_BYTES {
        return;
    }
    let extension = Duration::from_millis((bytes / COMMIT_BYTES_PER_MS) as u64);
    for job in done {
        job.postpone(ctx.local, job.deadline.after(extension));
    }
}

/// Keeps the promise of a `PassTime` among these jobs. Returns whether that needs an entry at `time_ms`, after one at `last_ms`.
fn passes_time(ctx: &ReplicaContext<'_>, done: &[Job], last_ms: u64, time_ms: u64) -> bool {
    let is_due = |job: &Job| matches!(job.task, Task::Admin { task: AdminTask::PassTime(at_ms), .. } if at_ms >= last_ms);
    if !done.iter().any(is_due) {
        return false;
    }
    ctx.shard.host.seen_time.note(ctx.local, time_ms);
    // The entry binds later leaders too. On a full disk, only a bucket with transactions across shards is worth a failed backup.
    ctx.shard.id.of > 1 || ctx.disk().room(0) == Room::Ample && ctx.room_of_others() == Room::Ample
}

/// The earliest time that the entry of these jobs may have.
fn least_time_ms(jobs: &VecDeque<Job>) -> u64 {
    let of_job = |job: &Job| match &job.task {
        Task::Step { step, .. } => step.time_ms,
        Task::Admin { task: AdminTask::PassTime(at_ms), .. } => at_ms.saturating_add(1),
        _ => 0,
    };
    jobs.iter().map(of_job).max().unwrap_or(0)
}
