//! The way from a shard to its halves on one node.
//!
//! The layout doubles the shards of a bucket first. Each half is a new Raft group, which waits until its parent has logged the split.
//! Both then go on with the parent's records, which stay where they are.
//!
//! ```text
//! parent:  runs ──► has successors ──► applies its split ───────────────► outlived ──► retired
//! half:             takes jobs ──────► begins with the inheritance, and serves
//! ```
//!
//! A replica that misses the split retires without an inheritance, and its halves fetch their records like any new replica.
//!
//! Invariant: a half touches no record before its parent has applied the split or has retired, and the parent touches none after that.

use std::sync::{Arc, OnceLock, Weak};

use slipring_model::{Error, planted};
use slipring_replica::View;
use slipring_ring::SplitStage;
use tokio::sync::watch;

use super::{BucketShards, Shard};
use crate::job::{Job, Task};
use crate::message::ShardId;
use crate::replica::Inheritance;
use crate::step::Action;

pub(crate) struct Lineage {
    pub(crate) parent: watch::Receiver<Succession>,
    pub(crate) own: watch::Sender<Succession>,
    parent_shard: Weak<Shard>,
    /// All shards of the bucket after the split of this one.
    successors: OnceLock<BucketShards>,
}

/// What a shard has left to its halves so far.
#[derive(Clone, Default)]
pub(crate) struct Succession {
    pub(crate) inheritance: Option<Arc<Inheritance>>,
    /// Whether this node is done with the shard and all its ancestors.
    pub(crate) is_retired: bool,
}

impl Succession {
    /// Whether the halves may use the records.
    pub(crate) fn has_let_go(&self) -> bool {
        self.is_retired || self.inheritance.is_some()
    }
}

impl Lineage {
    pub(crate) fn new(parent: Option<&Shard>) -> Self {
        let none = || watch::channel(Succession { inheritance: None, is_retired: true }).1;
        Self {
            parent: parent.map_or_else(none, |parent| parent.lineage.own.subscribe()),
            own: watch::Sender::default(),
            parent_shard: parent.map_or_else(Weak::new, |parent| Weak::clone(&parent.handle)),
            successors: OnceLock::new(),
        }
    }

    /// The shard of which this one is a half, until this node has forgotten it.
    pub(crate) fn parent_shard(&self) -> Option<Arc<Shard>> {
        self.parent_shard.upgrade()
    }

    #[inline]
    pub(crate) fn successors(&self) -> Option<&BucketShards> {
        self.successors.get()
    }

    /// Whether this node's replica has applied the split.
    pub(crate) fn has_split(&self) -> bool {
        self.own.borrow().inheritance.is_some()
    }
}

/// The shards of a bucket after all splits that this node knows.
pub(crate) fn latest(mut shards: &BucketShards) -> &BucketShards {
    while let Some(successors) = shards.first().and_then(|shard| shard.lineage.successors()) {
        shards = successors;
    }
    shards
}

impl ShardId {
    /// Whether its bucket has more shards now.
    #[inline]
    pub(crate) fn is_outgrown(self, view: &View) -> bool {
        view.bucket(self.bucket).is_some_and(|known| known.shards > Some(self.of))
    }

    /// Whether its split has ended, so that its group is not needed any more.
    #[inline]
    pub(crate) fn is_outlived(self, view: &View) -> bool {
        self.is_outgrown(view)
            && (view.layout.split_stage(self.bucket) != Some(SplitStage::Doubled)
                || Self { of: 2 * self.of, ..self }.is_outgrown(view))
    }
}

impl Shard {
    /// Redirects all jobs to the successors from now on. The router must know them already.
    pub(crate) fn give_way(&self, successors: &BucketShards) {
        self.lineage.successors.get_or_init(|| Arc::clone(successors));
        self.wake_forwarder();
    }

    /// Whether the shard's jobs belong to its successors.
    #[inline]
    pub(crate) fn passes_jobs_on(&self) -> bool {
        // Planted bug: the leader of a shard takes writes after it has proposed its split.
        self.lineage.successors().is_some() && (!planted("WriteToParent") || self.lineage.has_split())
    }

    pub(crate) fn pass_waiting_on(&self) {
        let mut queues = self.queues.lock();
        queues.unpark();
        let (writes, reads) = (std::mem::take(&mut queues.writes), std::mem::take(&mut queues.reads));
        drop(queues);
        self.pass_on(writes.into_iter().chain(reads));
    }

    /// Reroutes pipelines. The callers of other jobs must ask the successors themselves.
    pub(crate) fn pass_on(&self, jobs: impl Iterator<Item = Job>) {
        let mut answers = self.answers();
        for job in jobs {
            let Some(job) = answers.send_back(job) else { continue };
            match job.task {
                // The receipt of an earlier attempt would be in the parent's log, so that outcome is unknown.
                Task::Pipeline(pipeline) if job.doubt.is_none() => pipeline.reroute(self.host.requests()),
                // Nobody waits for an abort, but the halves must free its keys.
                Task::Step { ref step, .. } if matches!(step.action, Action::End { commits: false }) => {
                    for half in self.halves() {
                        half.submit(
                            Task::Step { step: step.clone(), answer: None, client: None },
                            job.deadline,
                            job.epoch,
                        );
                    }
                    answers.give(job, Err(Error::shard_split()));
                }
                _ => answers.give(job, Err(Error::shard_split())),
            }
        }
    }

    pub(crate) fn halves(&self) -> impl Iterator<Item = &Arc<Self>> {
        self.lineage
            .successors()
            .into_iter()
            .flat_map(|all| all.iter())
            .skip(2 * usize::from(self.id.number))
            .take(2)
    }
}
