//! What a shard offers to a batch: several commands in one request, each with an outcome of its own.

use slipring_model::Error;

use super::Keyspace;

/// Runs the transactions of one batch, each on the changes of those before it.
pub trait Transactor {
    /// Runs `work` on a new keyspace, and keeps all its changes or none. `work` may be called again, and then its last run counts.
    fn transact(&mut self, work: Work<'_>) -> Result<(), Setback>;

    /// Counts the error of a command in the metrics of the node.
    fn count_rejection(&self, error: &Error);
}

/// Runs some commands. Returns the bytes of all replies that the batch has so far.
pub type Work<'w> = &'w mut dyn FnMut(&Keyspace<'_>) -> Result<usize, Error>;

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
    /// No command follows so many bytes of replies.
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
