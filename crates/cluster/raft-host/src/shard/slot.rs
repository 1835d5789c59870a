//! The place of a shard's replica on this node, and what other tasks may know of it without waiting for its lock.

use std::sync::Arc;

use slipring_model::Error;
use tokio::sync::oneshot;

use super::Shard;
use crate::replica::Replica;

/// The replica, and whether its records may be read. The flags remain valid if a failed write closes the replica.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) replica: Option<Replica>,
    /// Whether the records are the state after some entry.
    pub(crate) is_readable: bool,
    /// Whether the records contain every acknowledged write, because no other replica votes.
    pub(crate) is_only_copy: bool,
    /// Present while the driver runs the replica.
    run: Option<Run>,
}

struct Run {
    /// The epoch of the layout under which the replica has opened.
    first_epoch: u64,
    supervisor: oneshot::Sender<Result<(), Error>>,
}

impl Slot {
    /// Gives a replica to the driver. The receiver gets an error if a write has failed, or `Ok` once the group no longer needs the
    /// replica.
    pub(crate) fn begin_run(
        &mut self,
        replica: Replica,
        first_epoch: u64,
    ) -> oneshot::Receiver<Result<(), Error>> {
        assert!(self.replica.is_none() && self.run.is_none(), "a shard has one replica at a time");
        let (supervisor, ended) = oneshot::channel();
        self.replica = Some(replica);
        self.run = Some(Run { first_epoch, supervisor });
        ended
    }

    /// The replica takes no further step, and its supervisor closes it.
    pub(crate) fn end_run(&mut self, result: Result<(), Error>) {
        let run = self.run.take().expect("only a running replica ends");
        // The supervisor ends only with the node.
        drop(run.supervisor.send(result));
    }

    #[inline]
    pub(crate) fn running(&mut self) -> Option<&mut Replica> {
        self.replica.as_mut().filter(|_| self.run.is_some())
    }

    /// The oldest layout epoch that a step may use.
    #[inline]
    pub(crate) fn first_epoch(&self) -> u64 {
        self.run.as_ref().map_or(0, |run| run.first_epoch)
    }

    /// Shows the state of the replica to other tasks.
    pub(crate) fn publish(&mut self, shard: &Shard) {
        let Some(replica) = &self.replica else { return };
        let raft = &replica.raft;
        let (applied, totals) = raft.applied();
        self.is_readable = replica.is_readable();
        // An entry that is not applied was not acknowledged, unless it is from before the start.
        let is_current = self.is_only_copy || applied == raft.log().last();
        self.is_only_copy = self.is_readable && is_current && raft.is_only_voter();
        *shard.report.lock() = replica.report();
        if let Some(inheritance) = replica.inheritance.as_ref().filter(|_| !shard.lineage.has_split()) {
            shard.lineage.own.send_modify(|own| own.inheritance = Some(Arc::clone(inheritance)));
            shard.watches.lock().wake_all();
        }
        // A later subscriber reads the new value, so a shard without watches need not notify anyone.
        shard.revision.send_if_modified(|revision| {
            std::mem::replace(revision, totals.revision) != totals.revision
                && shard.revision.receiver_count() > 0
        });
    }
}
