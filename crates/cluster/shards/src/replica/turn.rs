//! A leader runs the waiting jobs: all writes in one turn, which becomes one entry, and all reads with one round.
//!
//! A turn begins only when the last entry is applied. So each entry is computed on the state after its predecessor, and the jobs
//! that arrive during one sync share the next one.
//!
//! Invariant: a job is answered after its entry is applied. If it has none, it is answered after a round that began after its run.

use std::collections::VecDeque;
use std::time::Duration;

use slipring_model::{Error, Mutant};
use slipring_replica::{Draft, is_damage, too_late};
use slipring_requests::Progress;
use slipring_shard::Totals;

use super::receipts::{self, Earlier};
use super::watched_keys::{self, ExpiredFields};
use super::{Replica, Scene};
use crate::job::{Answers, Job, Task, unknown};
use crate::message::{Chore, Tally};
use crate::queues::{Leader, Proof};

/// The most jobs of one turn.
const TURN_JOBS_MAX: usize = 1024;
/// A turn ends once it has changed so many bytes, or has read so many.
const TURN_BYTES: (usize, usize) = (1024 * 1024, 4 * 1024 * 1024);
/// A turn with scripts, collections or large requests also ends after this time.
const TURN_TIME: Duration = Duration::from_millis(10);

/// The jobs of one turn after their run.
#[derive(Default)]
struct Sorted {
    done: Vec<Job>,
    /// They need the next turn of writes.
    later: Vec<Job>,
    /// They need another leader.
    parked: Vec<Job>,
    receipts: Vec<u8>,
}

impl Replica {
    /// Returns whether more jobs can run at once.
    pub(super) fn run_jobs(&mut self, scene: &Scene<'_>, answers: &mut Answers<'_>) -> bool {
        if !self.steer_clock(scene) {
            return false;
        }
        let Some(leading) = &self.leading else { return false };
        let mut queues = scene.shard.queues.lock();
        if queues.leader != Some(Leader { node: scene.local.me, term: leading.term }) {
            return false;
        }
        let is_free = |wanted| {
            !queues
                .ran
                .iter()
                .any(|(proof, _)| matches!(proof, Proof::Round { is_of_reads, .. } if *is_of_reads == wanted))
        };
        let (may_read, may_write) = (is_free(true), is_free(false) && self.raft.accepts_changes());
        let may_write = may_write
            && scene.shard.holds.lock().admits_writes(self.raft.log(), scene.shard.id.of, scene.local.now());
        let take = |queue: &mut VecDeque<Job>, may: bool| -> VecDeque<Job> {
            queue.drain(..if may { queue.len().min(TURN_JOBS_MAX) } else { 0 }).collect()
        };
        let (reads, writes) = (take(&mut queues.reads, may_read), take(&mut queues.writes, may_write));
        drop(queues);
        // Reads come first, because the orders of keys follow the draft of the writes.
        let (has_upkeep, mut has_run) = (may_write && leading.upkeep.is_due(), !reads.is_empty());
        if has_run {
            self.turn(scene, reads, true, answers);
        }
        if has_upkeep || !writes.is_empty() {
            has_run = true;
            self.turn(scene, writes, false, answers);
        }
        let queues = scene.shard.queues.lock();
        has_run && (!queues.reads.is_empty() || self.raft.accepts_changes() && !queues.writes.is_empty())
    }

    fn turn(
        &mut self,
        scene: &Scene<'_>,
        mut jobs: VecDeque<Job>,
        is_of_reads: bool,
        answers: &mut Answers<'_>,
    ) {
        let totals = if is_of_reads { self.raft.applied().1 } else { self.raft.log().totals() };
        let context = self.context(scene, totals, is_of_reads);
        let mut draft = Draft::new(scene.bucket, totals.revision, context);
        if !is_of_reads {
            draft = draft.writing(scene.room_of_others());
            let leading = self.leading.as_mut().filter(|leading| leading.upkeep.is_due());
            leading.into_iter().for_each(|leading| leading.upkeep(scene, &mut draft, context.now_ms));
        }
        let is_held =
            !is_of_reads && self.leading.as_ref().is_some_and(|leading| leading.upkeep.holds_writes());
        if is_held && !jobs.is_empty() {
            scene.shard.site.metrics.write_stalls.inc();
        }
        let (earlier, mut sorted) = (self.earlier(scene, &jobs), Sorted::default());
        let began = scene.local.now();
        while !is_held
            && draft.sizes().0 + sorted.receipts.len() < TURN_BYTES.0
            && draft.sizes().1 < TURN_BYTES.1
            && let Some(job) = jobs.pop_front()
        {
            let Some(job) = self.admit(scene, job, &earlier, answers) else { continue };
            let may_be_long =
                matches!(&job.task, Task::Request(request) if request.is_on_demand() || request.is_large());
            self.run(scene, (job, is_of_reads), &mut draft, &mut sorted, answers);
            if may_be_long && scene.local.now().since(began) > TURN_TIME {
                break;
            }
        }
        let mut drafted = draft.finish();
        self.leading.iter_mut().for_each(|leading| leading.wake_for(scene, &mut drafted));
        let must_log_lag = !is_of_reads && self.must_log_lag(scene, context.now_ms);
        let proof = if drafted.changes.is_empty() && !must_log_lag {
            (!sorted.done.is_empty()).then(|| Proof::Round { round: self.raft.begin_round(), is_of_reads })
        } else {
            if let Some(leading) = &mut self.leading {
                leading.note(scene, &mut drafted, context.now_ms);
                leading.time.note(&drafted, &mut sorted.receipts);
            }
            scene.shard.site.metrics.entries.inc();
            let bytes = totals.bytes.saturating_add_signed(drafted.growth);
            let totals = Totals { revision: drafted.revision, time_ms: context.now_ms, bytes };
            Some(Proof::Entry(self.raft.propose(
                totals,
                (drafted.into_entry().into(), sorted.receipts.into()),
                &mut self.effects,
            )))
        };
        let mut queues = scene.shard.queues.lock();
        queues.ran.extend(proof.filter(|_| !sorted.done.is_empty()).map(|proof| (proof, sorted.done)));
        queues.parked.extend(sorted.parked);
        queues.put_back(jobs.into_iter());
        sorted.later.into_iter().rev().for_each(|job| queues.writes.push_front(job));
    }

    /// Returns the job if it must run. Otherwise answers it.
    fn admit(
        &self,
        scene: &Scene<'_>,
        mut job: Job,
        earlier: &Earlier,
        answers: &mut Answers<'_>,
    ) -> Option<Job> {
        if job.peer.as_ref().is_some_and(|peer| peer.term != self.raft.vote().term) {
            return answers.send_back(job);
        }
        let now = scene.local.now();
        job.excuse_pause(scene.local, now);
        match earlier.of(scene, &job) {
            Ok(None) if now < job.deadline => return Some(job),
            Ok(None) => answers.give(job, Err(too_late())),
            Ok(Some(response)) => {
                scene.shard.site.metrics.repeats_found.inc();
                answers.give_response(job, response);
            }
            Err(()) => answers.give(job, Err(unknown())),
        }
        None
    }

    fn run(
        &self,
        scene: &Scene<'_>,
        (mut job, is_of_reads): (Job, bool),
        draft: &mut Draft<'_>,
        sorted: &mut Sorted,
        answers: &mut Answers<'_>,
    ) {
        let before = draft.revision();
        let result = self.run_task(scene, &mut job.task, is_of_reads, draft);
        // The log must have the expiry before a client hears of it.
        let needs_entry = draft.take_met_expired() && !Mutant::ExpireWithoutEntry.is_planted();
        match result {
            Ok(Progress::Done) if !needs_entry => {
                if let Some(peer) = job.peer.as_mut().filter(|_| draft.revision() > before) {
                    let response = peer.response.insert(job.task.encode_response());
                    receipts::add(&mut sorted.receipts, (peer.origin, job.number), response.as_ref().ok());
                }
                sorted.done.push(job);
            }
            Ok(_) => sorted.later.push(job),
            // The next tick sees the damage, and hands the lead over. Another voter has the record, even if it is away for now.
            Err(error) if is_damage(&error) && self.raft.log().voters().members.len() > 1 => {
                sorted.parked.push(job)
            }
            Err(error) => answers.give(job, Err(error)),
        }
    }

    fn run_task(
        &self,
        scene: &Scene<'_>,
        task: &mut Task,
        is_of_reads: bool,
        draft: &mut Draft<'_>,
    ) -> Result<Progress, Error> {
        let restore = scene.view.layout.backups().restores.get(&scene.bucket.id);
        let is_restoring = restore.is_some_and(|restore| !restore.is_served);
        match task {
            // A collection is broken until all its pages are there.
            Task::Request(_) if is_restoring => Err(Error::unavailable(
                "a restore is filling the bucket; nothing was done: see `slipring backup status`",
            )),
            Task::Request(request) if is_of_reads && self.is_drafting() && request.is_search() => {
                Ok(Progress::Later)
            }
            Task::Request(request) => {
                if self.check_watched(scene, request.watched(), draft)? == Progress::Later {
                    return Ok(Progress::Later);
                }
                let on = (scene.shard.site.requests(), scene.view, scene.bucket);
                match request.is_on_demand() {
                    true => self.run_long(scene, |check_time| request.run(on, draft, check_time)),
                    false if request.is_large() => {
                        self.run_apart(scene, || request.run(on, draft, &|| Ok(())))
                    }
                    false => request.run(on, draft, &|| Ok(())),
                }
            }
            Task::Chore { chore, tally, .. } => {
                let (deleted, next) = match *chore {
                    Chore::Revision => (0, None),
                    Chore::RevisionOf(_) if is_restoring => (0, None),
                    Chore::RevisionOf(ref name) => match watched_keys::expire(scene, draft, name)? {
                        ExpiredFields::Left => return Ok(Progress::Later),
                        ExpiredFields::None | ExpiredFields::Removed => (0, None),
                    },
                    Chore::Load { .. } if !is_restoring => {
                        return Err(Error::unavailable("the leader knows of no restore of the bucket"));
                    }
                    Chore::Load { revision, .. } if !draft.pass_revision(revision) => {
                        return Ok(Progress::Later);
                    }
                    Chore::Load { ref records, .. } => draft.restore(records).map(|()| (0, None))?,
                    Chore::Clear { from, to } => {
                        draft.clear(from.max(*scene.range().start())..=to.min(*scene.range().end()))?
                    }
                };
                *tally = Tally { revision: draft.revision(), deleted, next };
                Ok(Progress::Done)
            }
        }
    }
}
