//! A job: a pipeline or an administrative task on its way through a shard, and the way of its answer back.
//!
//! Invariant: a write whose earlier attempt has an unknown outcome is never reported as rejected.

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, Moment, NodeId};
use slipring_replica::View;
use slipring_replica::locks::{Age, Mode, Target};
use slipring_requests::{Encoding, LocalNode, Pipeline, check_epoch, check_room_for_response};
use tokio::sync::oneshot;

use crate::holds::Throttle;
use crate::host::ShardHost;
use crate::message::{AdminOutcome, AdminTask, Body, Doubt, EncodedTask, Outcome, ShardId};
use crate::outbox::Outbox;
use crate::step::{Action, Step, StepAnswer};

/// A message with outcomes or jobs ends once it has this many bytes.
pub(crate) const MESSAGE_BYTES: usize = 1024 * 1024;

pub(crate) struct Job {
    pub(crate) task: Task,
    /// Its number on the node of its client.
    pub(crate) number: u64,
    pub(crate) deadline: Moment,
    /// The epoch of a layout in which the client's bucket name or database number referred to this bucket.
    pub(crate) epoch: u64,
    pub(crate) doubt: Option<Doubt>,
    /// Absent for a client of this node.
    pub(crate) peer: Option<Box<Peer>>,
    /// Present once the job has waited for a transaction across shards.
    pub(crate) wait: Option<Box<LockWait>>,
    /// Whether the job's first request is known to need a long run.
    pub(crate) is_long: bool,
    /// When the job first waited so that a blocked client could take a key.
    pub(crate) yielded_at: Option<Moment>,
    /// Whether the job was last parked for a reason that releasing a lock or a key cannot resolve.
    pub(crate) needs_tick: bool,
}

/// The wait of a job for the locks of others.
pub(crate) struct LockWait {
    pub(crate) age: Age,
    pub(crate) since: Moment,
    /// All locks on which the job has been blocked.
    pub(crate) targets: Vec<Target>,
}

pub(crate) enum Task {
    Pipeline(Box<Pipeline>),
    Admin {
        task: AdminTask,
        /// A job is moved many times, so its rare parts are boxed.
        outcome: Box<AdminOutcome>,
        client: Option<oneshot::Sender<Result<AdminOutcome, Error>>>,
    },
    Step {
        step: Box<Step>,
        answer: Option<Box<StepAnswer>>,
        client: Option<oneshot::Sender<Result<StepAnswer, Error>>>,
    },
}

/// The node that has forwarded a job.
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    /// Its number in the layout group.
    pub(crate) origin: u64,
    /// The only term in which the job may run.
    pub(crate) term: u64,
    /// The encoded response, once the job has run.
    pub(crate) response: Option<Result<Bytes, Error>>,
    /// Whether the job has a later deadline here than the peer has given it.
    pub(crate) is_postponed: bool,
}

/// Answers jobs. Outcomes for one peer share a message, which leaves when this is dropped.
pub(crate) struct Answers<'s> {
    host: &'s ShardHost,
    shard: ShardId,
    /// A committed index, for the peers.
    pub(crate) commit: u64,
    for_peers: Vec<PeerOutcomes>,
}

/// The outcomes of the jobs that a peer has sent in one term, by their numbers.
struct PeerOutcomes {
    to: (NodeId, u64),
    outcomes: Vec<(u64, Outcome)>,
    bytes: usize,
}

/// Names a job of another node.
#[derive(Clone, Copy)]
pub(crate) struct PeerJob {
    pub(crate) node: NodeId,
    pub(crate) number: u64,
}

impl Job {
    /// Checks that the name or number by which the client found the bucket has not been reassigned since.
    pub(crate) fn check_labels(&self, view: &View, bucket: BucketId) -> Result<(), Error> {
        match &self.task {
            Task::Admin { task, .. } if !task.is_of_client() => Ok(()),
            Task::Step { step, .. } if !step.action.is_undecided() => Ok(()),
            _ => check_epoch(view, bucket, self.epoch),
        }
    }

    pub(crate) fn of_peer(&self) -> Option<PeerJob> {
        self.peer.as_ref().map(|peer| PeerJob { node: peer.node, number: self.number })
    }

    /// Extends the deadline of a job that runs or has run, unless its client has asked for a short timeout.
    pub(crate) fn postpone(&mut self, local: &LocalNode, deadline: Moment) {
        match (&mut self.peer, &mut self.task) {
            (Some(peer), _) => peer.is_postponed = true,
            (None, Task::Pipeline(pipeline)) if pipeline.timeout() < local.timeouts.request => return,
            (None, Task::Pipeline(pipeline)) => pipeline.postpone(deadline),
            (None, Task::Admin { .. } | Task::Step { .. }) => {}
        }
        self.deadline = self.deadline.max(deadline);
    }

    /// Gives a job a new request timeout after a pause of this node, if the job cannot overwrite a newer write.
    ///
    /// On the only node of a cluster, every newer write waits behind this one.
    pub(crate) fn extend_after_pause(&mut self, local: &LocalNode, now: Moment) {
        let stalls = &local.peering.stalls;
        if stalls.is_waking(now) && (stalls.is_only_node() || self.task.is_read()) {
            self.deadline = self.deadline.max(now.after(local.timeouts.request));
        }
    }
}

impl Task {
    pub(crate) fn decode(host: &ShardHost, task: EncodedTask) -> Result<Self, Error> {
        match task {
            EncodedTask::Request(bytes) => {
                Pipeline::decode(host.requests(), Encoding::Single, bytes).map(Self::Pipeline)
            }
            EncodedTask::Pipeline(bytes) => {
                Pipeline::decode(host.requests(), Encoding::List, bytes).map(Self::Pipeline)
            }
            EncodedTask::Step(step) => Ok(Self::Step { step, answer: None, client: None }),
            EncodedTask::Admin(task) => Ok(Self::Admin { task, outcome: Box::default(), client: None }),
        }
    }

    /// Encodes the task for its leader.
    pub(crate) fn encode(&mut self) -> Result<EncodedTask, Error> {
        match self {
            Self::Pipeline(pipeline) => Ok(match pipeline.encode()? {
                (Encoding::Single, bytes) => EncodedTask::Request(bytes),
                (Encoding::List, bytes) => EncodedTask::Pipeline(bytes),
            }),
            Self::Admin { task, .. } => Ok(EncodedTask::Admin(task.clone())),
            Self::Step { step, .. } => Ok(EncodedTask::Step(step.clone())),
        }
    }

    pub(crate) fn is_read(&self) -> bool {
        match self {
            Self::Pipeline(pipeline) => pipeline.is_read(),
            Self::Step { .. } => false,
            Self::Admin { task, .. } => {
                matches!(task, AdminTask::Revision | AdminTask::RevisionOf(_) | AdminTask::FlushProgress)
            }
        }
    }

    /// Whether the task may run while a reader of the log throttles writes. Locked keys would otherwise block reads too.
    pub(crate) fn passes(&self, throttle: Throttle) -> bool {
        let Self::Step { step, .. } = self else {
            return self.is_read() || matches!(self, Self::Admin { task: AdminTask::PassTime(_), .. });
        };
        match step.action {
            Action::Lock { mode, is_first, .. } => mode == Mode::Shared || !is_first,
            Action::End { .. } | Action::Inquire | Action::Validate => true,
            // The transaction's first step has already been throttled.
            Action::Prepare { .. } | Action::Commit { .. } | Action::Stage(_) => throttle != Throttle::Block,
        }
    }

    /// The number of requests that have no answer.
    pub(crate) fn len(&self) -> usize {
        if let Self::Pipeline(pipeline) = self { pipeline.len() } else { 1 }
    }

    /// The number of requests in its last attempt.
    pub(crate) fn attempted(&self) -> usize {
        if let Self::Pipeline(pipeline) = self { pipeline.attempted() } else { 1 }
    }

    fn take_response(&mut self, response: Bytes) -> Result<(), Error> {
        let invalid = |_| Error::new(ErrorKind::OutcomeUnknown, "the leader sent an invalid response");
        match self {
            Self::Pipeline(pipeline) => pipeline.take_response(response),
            Self::Admin { outcome, .. } => {
                postcard::from_bytes(&response).map(|sent| *outcome = sent).map_err(invalid)
            }
            Self::Step { answer, .. } => {
                postcard::from_bytes(&response).map(|sent| *answer = Some(sent)).map_err(invalid)
            }
        }
    }
}

impl<'s> Answers<'s> {
    pub(crate) fn new(host: &'s ShardHost, shard: ShardId) -> Self {
        Self { host, shard, commit: 0, for_peers: Vec::new() }
    }

    /// Answers a job with the response of its last run, or with an error.
    ///
    /// For a job of this node, the caller must not hold the shard's queues, because the rest of a pipeline enters them.
    pub(crate) fn give(&mut self, job: Job, result: Result<(), Error>) {
        let result = result.map_err(|error| match job.doubt {
            // A job finds a key of another shard only by running, and it runs only if no earlier attempt has had an effect.
            Some(_) if error.kind != ErrorKind::OutcomeUnknown && !error.is_other_shard() => unknown(),
            _ => error,
        });
        match (job.peer, job.task) {
            (Some(peer), task) => {
                let (to, is_done) = ((peer.node, peer.term), result.is_ok());
                let response =
                    result.and_then(|()| peer.response.expect("a job that has run has a response"));
                let response = response.and_then(|response| {
                    let peering = &self.host.local.peering;
                    let bytes_each = response.len() / task.attempted();
                    check_room_for_response(peering, to.0, bytes_each, task.is_read()).map(|()| response)
                });
                self.tell(to, job.number, response.map_or_else(Outcome::Failed, Outcome::Done));
                if is_done && let Task::Pipeline(mut pipeline) = task {
                    pipeline.publish(self.host.requests());
                }
            }
            (None, Task::Pipeline(pipeline)) => {
                pipeline.answer(self.host.requests(), result);
            }
            // A client that is gone needs no answer.
            (None, Task::Admin { outcome, client, .. }) => {
                drop(client.map(|client| client.send(result.map(|()| *outcome))))
            }
            (None, Task::Step { answer, client, .. }) => {
                let answer = result.map(|()| *answer.expect("a step that has run has an answer"));
                drop(client.map(|client| client.send(answer)));
            }
        }
    }

    /// Answers a job with an encoded response from its leader or from a receipt.
    pub(crate) fn give_response(&mut self, mut job: Job, response: Bytes) {
        let taken = match &mut job.peer {
            Some(peer) => {
                peer.response = Some(Ok(response));
                Ok(())
            }
            None => job.task.take_response(response),
        };
        self.give(job, taken);
    }

    /// Ends a job that may have run, and has no outcome.
    pub(crate) fn give_up(&mut self, job: Job) {
        let error = match job.task.is_read() {
            true => {
                Error::unavailable("a majority of the shard's replicas did not answer in time; try again")
            }
            false => unknown(),
        };
        self.give(job, Err(error));
    }

    /// Sends a forwarded job that has had no effect back to its peer. A job of this node is returned to the caller instead.
    pub(crate) fn send_back(&mut self, job: Job) -> Option<Job> {
        let Some(peer) = &job.peer else { return Some(job) };
        self.tell((peer.node, peer.term), job.number, Outcome::NotRun);
        None
    }

    /// Tells a peer the outcome of a job that it has sent in a term.
    pub(crate) fn tell(&mut self, to: (NodeId, u64), number: u64, outcome: Outcome) {
        let at = self.for_peers.iter().position(|peer| peer.to == to).unwrap_or_else(|| {
            self.for_peers.push(PeerOutcomes { to, outcomes: Vec::new(), bytes: 0 });
            self.for_peers.len() - 1
        });
        let peer = self.for_peers.get_mut(at).expect("it was found or added");
        peer.bytes += outcome.bytes();
        peer.outcomes.push((number, outcome));
        if peer.bytes >= MESSAGE_BYTES {
            self.send();
        }
    }

    #[inline]
    pub(crate) fn has_outcomes(&self) -> bool {
        !self.for_peers.is_empty()
    }

    /// Moves the outcomes for peers into an outbox.
    pub(crate) fn post(&mut self, outbox: &mut Outbox) {
        while let Some(PeerOutcomes { to: (node, term), outcomes, .. }) = self.for_peers.pop() {
            outbox.push(self.host, node, self.shard, &Body::Ran { term, commit: self.commit, outcomes });
        }
    }

    #[inline]
    fn send(&mut self) {
        if !self.for_peers.is_empty() {
            let mut outbox = Outbox::new(&self.host.local.routing.load());
            self.post(&mut outbox);
            outbox.send(&self.host.local);
        }
    }
}

impl Drop for Answers<'_> {
    fn drop(&mut self) {
        self.send();
    }
}

pub(crate) fn unknown() -> Error {
    let message =
        "the shard did not confirm the write in time; it may have happened: read the key before trying again";
    Error::new(ErrorKind::OutcomeUnknown, message)
}
