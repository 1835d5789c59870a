//! What a shard offers to a batch: several commands in one request, each with an outcome of its own.

use bytes::Bytes;
use slipring_model::{Error, Position};

use super::Keyspace;
use crate::{Cells, Context};

/// Runs the transactions of one batch, each on the changes of those before it.
pub trait Transactor {
    /// Runs `work` on a new keyspace, and keeps all its changes or none. `work` may be called again, and then its last run counts.
    fn transact(&mut self, work: Work<'_>) -> Result<(), Setback>;

    /// As [`Transactor::transact`], for a command that needs only the header of one key. Returns `false` if the command needs a
    /// keyspace after all, as for a collection or an expired value. It has had no effect then, even if `work` was called.
    ///
    /// With `consumes`, its change works off stored data.
    fn on_string(
        &mut self,
        name: &Bytes,
        position: Position,
        consumes: bool,
        work: StringWork<'_>,
    ) -> Result<bool, Setback>;

    /// See [`Source::prefetch`](super::Source::prefetch).
    fn prefetch(&self, positions: &[Position]);

    /// Counts the error of a command in the metrics of the node.
    fn count_rejection(&self, error: &Error);
}

/// Runs some commands. Returns the bytes of all replies that the batch has so far.
pub type Work<'w> = &'w mut dyn FnMut(&Keyspace<'_>) -> Result<usize, Error>;

/// As [`Work`], for one command on a short string or an absent key.
pub type StringWork<'w> = &'w mut dyn FnMut(&Context, &mut Cells<'_>) -> usize;

/// Why a transaction has had no effect.
pub enum Setback {
    /// Its client may hear this error.
    Rejected(Error),
    /// It may succeed in a later attempt. The batch must end before it.
    Deferred,
}

/// When a batch must end, although it has further commands.
#[derive(Clone, Copy)]
pub struct BatchLimits<'l> {
    /// The bytes of replies after which no further command runs.
    pub reply_bytes: usize,
    /// Whether other clients have waited long enough. It reads a clock.
    pub is_time_over: &'l dyn Fn() -> bool,
}

/// The shards that a request may use if it finds its keys while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// It begins in the shard of its first key, and runs again across shards if it meets a key of another one.
    #[default]
    AnyShard,
    /// It is known to use several shards.
    SeveralShards,
    /// A key of another shard is an error.
    OwnShard,
}
