//! Transactions across the shards of a bucket: two-phase locking, and two-phase commit over their Raft groups.
//!
//! ```text
//! client's node                      anchor                     other shard
//!   Lock ───────────────────────────► locks in memory, reads ──► the same
//!   runs the request, and fetches again what it has missed
//!   Prepare or Validate ───────────────────────────────────────► logs its writes, or only confirms its locks
//!   Commit ─────────────────────────► logs its writes and the decision
//!   answers the client
//!   End ───────────────────────────────────────────────────────► stores its writes
//! ```
//!
//! `attempt` takes these steps, `run` repeats attempts for a `group` of requests, and `settle` finishes what a silent node has left.
//! The leader's side is `replica::participant`.
//!
//! Invariant: only a `Commit` at a leader that still has the transaction's locks decides it. So whoever takes those locks away has
//! aborted it, and an abort needs no entry.
//! Source: Corbett et al., "Spanner" (2012), 4.2.1, with presumed abort and read-only votes (Mohan, Lindsay and Obermarck, 1986).

mod attempt;
mod chase;
mod moves;
mod run;
mod settle;
mod start;

use slipring_model::{Error, Moment, Position};
use tokio::sync::oneshot;

pub(crate) use run::{flush, recall};

pub(crate) use start::begin;

use crate::job::{Task, unknown};
use crate::shard::{BucketShards, Shard};
use crate::step::{Step, StepAnswer};

impl Step {
    /// Queues the step at once. The future only waits for the answer. `epoch` is as in [`Shard::submit`].
    fn send(
        self,
        shard: &Shard,
        deadline: Moment,
        epoch: u64,
    ) -> impl Future<Output = Result<StepAnswer, Error>> + use<> {
        let (client, answer) = oneshot::channel();
        shard.submit(
            Task::Step { step: Box::new(self), answer: None, client: Some(client) },
            deadline,
            epoch,
        );
        async { answer.await.map_err(|_| unknown())? }
    }
}

/// Does the work of one tick for a bucket with several shards, or one that prepares its split.
pub(crate) fn tick(shards: &BucketShards) {
    start::start_due(shards);
    settle::tick(shards);
}

fn shard_at(shards: &[std::sync::Arc<Shard>], position: Position) -> &Shard {
    shards.get(usize::from(position.shard(shards.len() as u8))).expect("each position has a shard")
}
