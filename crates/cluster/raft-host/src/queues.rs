//! The jobs of one shard on this node, from their arrival to their answer, and the leader that gets them.
//!
//! Jobs stay here while they wait, and not with the replica. So they end at their deadline, or go to a new leader, even if this
//! node's disk hangs.
//!
//! Invariant: a write is sent again only in a later term, where the log shows whether it has run.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::{Error, Moment, NodeId};
use slipring_raft::{EntryId, Envelope, Sleep};

use crate::job::{Answers, Job, PeerJob};
use crate::message::{Body, Doubt, RangeChecksum};
use crate::step::Notice;

/// A round or an entry may begin this long after one that is still under way. Where a round trip is shorter, more jobs share each.
pub(crate) const ROUND_SPACING: Duration = Duration::from_millis(1);
/// The most rounds that are under way for reads, and for writes that have changed nothing.
const ROUNDS_MAX: usize = 32;

/// A leader that has applied all earlier terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderId {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
}

/// An event for the replica.
pub(crate) enum Event {
    Tick,
    Raft(NodeId, Envelope),
    HeardSleeping(NodeId, EntryId),
    Checksum(RangeChecksum),
    Polled(Vec<slipring_raft::PolledLog>),
    NoticePauseEnded,
    Disconnected(NodeId),
    /// The waiter that was woken for this key was gone, or has left without taking the data.
    Unwoken(Bytes),
    Transactions(Notice),
}

/// A job at another node.
pub(crate) struct Sent {
    pub(crate) job: Job,
    /// The term in which it was sent, and an index that was committed then.
    pub(crate) attempt: Doubt,
    pub(crate) at: Moment,
}

/// The condition under which jobs that have run get their answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// This entry is applied.
    Entry(EntryId),
    /// The jobs have changed nothing. They wait until this round of the current term is confirmed, which under a lease it already is,
    /// and until the entries up to `seen` are applied, because the jobs have read their changes.
    ReadIndex { round: u64, seen: u64, is_of_reads: bool, began: Moment },
}

/// The message that the timer sends for a replica during a long step.
pub(crate) struct Keepalive {
    pub(crate) body: Body,
    pub(crate) receivers: Vec<NodeId>,
    pub(crate) until: Moment,
}

/// A proposal with a long request. Its jobs are with the replica.
pub(crate) struct LongRun {
    pub(crate) peer_jobs: Vec<PeerJob>,
    /// The waiting jobs do not time out before this moment.
    pub(crate) patient_until: Moment,
    /// After this moment, the replica is stuck and not busy.
    pub(crate) until: Moment,
}

/// A replica that needs no ticks. Its next step ends this.
pub(crate) struct Sleeping {
    pub(crate) sleep: Sleep,
    pub(crate) alarm: Alarm,
    /// The epoch of the layout that the replica knows.
    pub(crate) epoch: u64,
}

/// A sleep ends after this many ticks, or at this agreed time.
pub(crate) struct Alarm {
    pub(crate) ticks: u32,
    pub(crate) time_ms: u64,
}

#[derive(Default)]
pub(crate) struct Queues {
    pub(crate) sleeping: Option<Sleeping>,
    pub(crate) keepalive: Option<Keepalive>,
    pub(crate) long_run: Option<LongRun>,
    pub(crate) leader: Option<LeaderId>,
    /// The highest term that had a leader, and the highest committed index, as far as this node knows.
    pub(crate) term: u64,
    pub(crate) commit: u64,
    /// Jobs that have not run.
    pub(crate) reads: VecDeque<Job>,
    pub(crate) writes: VecDeque<Job>,
    /// Jobs that wait for the next tick, or for the release of a lock.
    pub(crate) parked: Vec<Job>,
    pub(crate) sent: BTreeMap<u64, Sent>,
    /// Jobs that have run here.
    pub(crate) ran: Vec<(Proof, Vec<Job>)>,
    /// `None` while this node has no replica.
    pub(crate) events: Option<Vec<Event>>,
    /// A leader that other nodes follow, and that this node cannot reach.
    pub(crate) unreachable_leader: Option<NodeId>,
    /// The last question for the leader.
    pub(crate) asked_at: Option<Moment>,
    /// The error for all jobs once the shard has ended.
    pub(crate) end: Option<Error>,
}

impl Queues {
    pub(crate) fn len(&self) -> usize {
        self.waiting() + self.sent.len() + self.ran.iter().map(|(_, jobs)| jobs.len()).sum::<usize>()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.reads.len() + self.writes.len() + self.parked.len()
    }

    /// Whether a job has not run, or waits for a round.
    #[inline]
    pub(crate) fn has_unconfirmed(&self) -> bool {
        self.waiting() > 0 || self.ran.iter().any(|(proof, _)| matches!(proof, Proof::ReadIndex { .. }))
    }

    /// Whether reads wait, and whether writes do.
    pub(crate) fn has_jobs(&self) -> (bool, bool) {
        (!self.reads.is_empty(), !self.writes.is_empty())
    }

    pub(crate) fn jobs_mut(&mut self) -> impl Iterator<Item = &mut Job> {
        let sent = self.sent.values_mut().map(|sent| &mut sent.job);
        let ran = self.ran.iter_mut().flat_map(|(_, jobs)| jobs);
        self.reads.iter_mut().chain(&mut self.writes).chain(&mut self.parked).chain(sent).chain(ran)
    }

    /// The jobs that have not run.
    pub(crate) fn waiting_mut(&mut self) -> impl Iterator<Item = &mut Job> {
        self.reads.iter_mut().chain(&mut self.writes).chain(&mut self.parked)
    }

    pub(crate) fn is_in_long_run(&self, now: Moment) -> bool {
        self.long_run.as_ref().is_some_and(|run| now < run.until)
    }

    /// The numbers of the forwarded jobs that may outlast their senders' deadlines, by sender.
    pub(crate) fn postponed(&self, now: Moment) -> BTreeMap<NodeId, Vec<u64>> {
        let long_run = self.long_run.as_ref().filter(|_| self.is_in_long_run(now));
        let is_postponed =
            |job: &&Job| long_run.is_some() || job.peer.as_ref().is_some_and(|peer| peer.is_postponed);
        let waiting = self.reads.iter().chain(&self.writes).chain(&self.parked);
        let all = self.ran.iter().flat_map(|(_, jobs)| jobs).chain(waiting);
        let mut numbers = BTreeMap::<NodeId, Vec<u64>>::new();
        for job in all
            .filter(is_postponed)
            .filter_map(Job::of_peer)
            .chain(long_run.iter().flat_map(|run| run.peer_jobs.iter().copied()))
        {
            numbers.entry(job.node).or_default().push(job.number);
        }
        numbers
    }

    pub(crate) fn is_led_by(&self, node: NodeId) -> bool {
        self.leader.is_some_and(|leader| leader.node == node)
    }

    /// Adds a job. Returns whether it is the first of its kind.
    pub(crate) fn push(&mut self, job: Job) -> bool {
        let queue = if job.task.is_read() { &mut self.reads } else { &mut self.writes };
        queue.push_back(job);
        queue.len() == 1
    }

    /// Puts jobs back before all others, in their order.
    pub(crate) fn put_back(&mut self, jobs: impl DoubleEndedIterator<Item = Job>) {
        for job in jobs.rev() {
            if job.task.is_read() { &mut self.reads } else { &mut self.writes }.push_front(job);
        }
    }

    /// Reuses an emptied buffer for a queue that has no allocation.
    #[inline]
    pub(crate) fn recycle(&mut self, empty: VecDeque<Job>) {
        if let Some(queue) =
            [&mut self.writes, &mut self.reads].into_iter().find(|queue| queue.capacity() == 0)
        {
            *queue = empty;
        }
    }

    /// Lets the parked jobs run first in the next proposal of writes, the oldest first.
    pub(crate) fn unpark(&mut self) {
        self.unpark_if(|_| true);
    }

    /// As [`Self::unpark`], for the jobs that a released lock or key can help.
    ///
    /// Two jobs that need a damaged record would otherwise take a lock from each other, and wake each other without end.
    pub(crate) fn unpark_contenders(&mut self) {
        self.unpark_if(|job| !job.needs_tick);
    }

    fn unpark_if(&mut self, may_run: impl Fn(&Job) -> bool) {
        self.parked.sort_by_key(|job| job.wait.as_ref().map(|wait| wait.age));
        let count = self.parked.iter().filter(|job| may_run(job)).count();
        self.writes.extend(self.parked.extract_if(.., |job| may_run(job)));
        self.writes.rotate_right(count);
    }

    /// Notes a leader. Returns the number of writes that are repeated for it.
    pub(crate) fn follow(&mut self, leader: LeaderId, commit: u64, answers: &mut Answers<'_>) -> u64 {
        if leader.term < self.term {
            return 0;
        }
        self.commit = self.commit.max(commit);
        self.leader = Some(leader);
        if std::mem::replace(&mut self.term, leader.term) == leader.term {
            return 0;
        }
        // After the restore of a disk, the log may be shorter than this node has heard. A `Doubt` must not point past the attempt's entry.
        self.commit = commit;
        self.send_peers_back(answers);
        let repeat = |Sent { mut job, attempt, .. }: Sent| {
            job.doubt = job.doubt.or((!job.task.is_read()).then_some(attempt));
            job
        };
        let repeated: Vec<Job> = take(&mut self.sent).into_values().map(repeat).collect();
        let writes = repeated.iter().filter(|job| job.doubt.is_some()).count();
        self.put_back(repeated.into_iter());
        writes as u64
    }

    /// Notes an index that was committed in a term. An index from an earlier term may belong to another history.
    pub(crate) fn note_commit(&mut self, term: u64, index: u64) {
        if term >= self.term {
            self.commit = self.commit.max(index);
        }
    }

    /// Notes that a node no longer leads, or cannot be reached. The writes already sent to it may still run.
    pub(crate) fn lose(&mut self, node: NodeId, answers: &mut Answers<'_>) {
        if self.leader.take_if(|leader| leader.node == node).is_some() {
            self.send_peers_back(answers);
            let reads: Vec<Job> = self
                .sent
                .extract_if(.., |_, sent| sent.job.task.is_read())
                .map(|(_, sent)| sent.job)
                .collect();
            self.put_back(reads.into_iter());
        }
    }

    /// The moment from which the waiting reads, or else the writes, may run. `None` if they must wait for the end of a round.
    pub(crate) fn next_round(&self, of_reads: bool) -> Option<Moment> {
        let under_way = self.ran.iter().filter_map(|(proof, _)| match proof {
            Proof::ReadIndex { is_of_reads, began, .. } if *is_of_reads == of_reads => Some(*began),
            _ => None,
        });
        let next = under_way.clone().max().map_or(Moment(0), |began| began.after(ROUND_SPACING));
        (under_way.count() < ROUNDS_MAX).then_some(next)
    }

    /// Whether jobs wait only for [`ROUND_SPACING`] at this moment.
    pub(crate) fn awaits_spacing(&self, now: Moment) -> bool {
        let is_early = |of_reads| self.next_round(of_reads).is_some_and(|next| now < next);
        !self.reads.is_empty() && is_early(true) || !self.writes.is_empty() && is_early(false)
    }

    /// Removes the jobs that have run and whose proof is due.
    pub(crate) fn take_ran(&mut self, is_due: impl Fn(&Proof) -> bool) -> Vec<(Proof, Vec<Job>)> {
        self.ran.extract_if(.., |(proof, _)| is_due(proof)).collect()
    }

    /// Removes the jobs with a deadline up to a moment: those that have had no effect, and those that may have had one.
    pub(crate) fn take_late(&mut self, now: Moment) -> (Vec<Job>, Vec<Job>) {
        let (mut unrun, mut unsure, is_late) = (Vec::new(), Vec::new(), |job: &Job| job.deadline <= now);
        let parked = take(&mut self.parked);
        self.put_back(parked.into_iter());
        for queue in [&mut self.reads, &mut self.writes] {
            if queue.iter().any(is_late) {
                let (late, rest): (VecDeque<Job>, VecDeque<Job>) = take(queue).into_iter().partition(is_late);
                *queue = rest;
                unrun.extend(late);
            }
        }
        unsure.extend(self.sent.extract_if(.., |_, sent| is_late(&sent.job)).map(|(_, sent)| sent.job));
        // The replica cannot confirm these jobs during a long run, and postpones them at its end.
        if self.is_in_long_run(now) {
            return (unrun, unsure);
        }
        for (proof, jobs) in &mut self.ran {
            let late = jobs.extract_if(.., |job| is_late(job));
            if matches!(proof, Proof::Entry(_)) { unsure.extend(late) } else { unrun.extend(late) }
        }
        self.ran.retain(|(_, jobs)| !jobs.is_empty());
        (unrun, unsure)
    }

    fn send_peers_back(&mut self, answers: &mut Answers<'_>) {
        for queue in [&mut self.reads, &mut self.writes] {
            *queue = take(queue).into_iter().filter_map(|job| answers.send_back(job)).collect();
        }
        self.parked = take(&mut self.parked).into_iter().filter_map(|job| answers.send_back(job)).collect();
    }
}
