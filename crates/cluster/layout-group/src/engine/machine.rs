//! The state machine of a group: the part that differs between groups.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Applies the commands that a group has agreed on. All members apply the same commands in the same order.
///
/// A group begins with a first snapshot, which its founder provides. No command is applied before it.
///
/// Types that members store and send may only gain fields, each with `#[serde(default)]`: members of two releases work
/// together, and logs outlive releases.
pub trait Machine: Send + Sync + 'static {
    /// Changes the state.
    type Command: Clone + Debug + Serialize + DeserializeOwned + Send + Sync;
    /// The result of a command, for its proposer.
    type Outcome: Debug + Serialize + DeserializeOwned + Send + Sync;
    /// The whole state.
    type Snapshot: Clone + Debug + Serialize + DeserializeOwned + Send + Sync;

    /// Whether the state is stored after each batch of commands. That costs a write of the whole state per batch, and
    /// suits small states with slow commands. Others are stored with each snapshot, and a restarted member applies the
    /// commands since then again.
    const IS_STORED_PER_BATCH: bool;

    /// Applies a command. `index` is its place in the log; no other command ever has it. The result may depend on
    /// nothing but the state and these arguments.
    fn apply(&mut self, index: u64, command: Self::Command) -> Self::Outcome;

    /// The state as it is. Called only after the first [`Machine::install`].
    fn snapshot(&self) -> Self::Snapshot;

    /// Replaces the state.
    fn install(&mut self, snapshot: Self::Snapshot);

    /// The state may be shown to others: the group has agreed on it, and it is stored if it is stored per batch.
    /// Called after each batch of commands, after each installed snapshot, and at the start.
    fn publish(&mut self) {}

    /// Whether a command may be applied twice without harm. If so, a proposer repeats it while its fate is unknown.
    fn is_repeatable(_command: &Self::Command) -> bool {
        true
    }

    /// Whether the leader must [`check`](Machine::check) a command before it appends it, and append it alone.
    fn is_guarded(_command: &Self::Command) -> bool {
        false
    }

    /// Checks a guarded command on the state that it would be applied to.
    ///
    /// # Errors
    /// The outcome for its proposer; the command does not get into the log.
    fn check(&self, _command: &Self::Command) -> Result<(), Self::Outcome> {
        Ok(())
    }
}
