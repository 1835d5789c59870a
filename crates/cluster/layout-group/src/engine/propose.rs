//! Proposing: a command on its way to the group's leader, and there into the log.
//!
//! The leader checks a guarded command before it appends it, on the state that the command would be applied to: all
//! entries before it are applied then, and no other command comes in between.
//!
//! Invariant: the log never has a guarded command that the machine would have refused.

use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use thiserror::Error;
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard};
use tokio::time::{Instant, timeout_at};

use crate::engine::courier::CourierError;
use crate::engine::group::Group;
use crate::engine::machine::Machine;
use crate::engine::messages::{Answer, Call};
use crate::engine::types::{Proposal, Runtime};

/// How long a proposal waits before it looks for the leader again.
const LEADER_DELAY: Duration = Duration::from_millis(50);

/// Why a command has no outcome.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum ProposeError {
    /// It is not in the log, and will not be.
    #[error("the group has no leader")]
    NotAppended,
    /// It may be applied, now or later.
    #[error("the group did not confirm the command in time; it may have happened")]
    Unknown,
}

/// The permission to append a command, until it is dropped.
enum Permission<'g> {
    /// Other commands may be appended at the same time.
    Shared { _guard: RwLockReadGuard<'g, ()> },
    /// No other command may.
    Exclusive { _guard: RwLockWriteGuard<'g, ()> },
}

impl<M: Machine> Group<M> {
    /// Proposes a command to the leader, wherever that is, until `patience` has passed.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose(&self, command: M::Command, patience: Duration) -> Result<M::Outcome, ProposeError> {
        let deadline = Instant::now() + patience;
        let mut may_have_happened = false;
        while Instant::now() < deadline {
            match self.propose_once(&command, deadline).await {
                Some(Answer::Proposed(outcome)) => return Ok(outcome),
                Some(Answer::NotLeading { may_have_happened: false }) => {}
                _ => may_have_happened = true,
            }
            if may_have_happened && !M::is_repeatable(&command) {
                break;
            }
            tokio::time::sleep(LEADER_DELAY).await;
        }
        Err(if may_have_happened { ProposeError::Unknown } else { ProposeError::NotAppended })
    }

    async fn propose_once(&self, command: &M::Command, deadline: Instant) -> Option<Answer<M>> {
        if self.is_leader() {
            let proposing = self.propose_here(command.clone(), deadline);
            return Some(Runtime::scope(self.seed ^ 3, proposing).await);
        }
        let Some(leader) = self.leader() else {
            return Some(Answer::NotLeading { may_have_happened: false });
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let deadline_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        match self.peers.call(leader, Call::Propose { command: command.clone(), deadline_ms }, left).await {
            Ok(answer) => Some(answer),
            Err(CourierError::NotSent | CourierError::Refused(_)) => {
                Some(Answer::NotLeading { may_have_happened: false })
            }
            Err(CourierError::Unreachable | CourierError::TimedOut) => None,
        }
    }

    /// Proposes a command if this member leads, and asks no other member.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose_leading(
        &self,
        command: M::Command,
        patience: Duration,
    ) -> Result<M::Outcome, ProposeError> {
        let proposing = self.propose_here(command, Instant::now() + patience);
        match Runtime::scope(self.seed ^ 3, proposing).await {
            Answer::Proposed(outcome) => Ok(outcome),
            Answer::NotLeading { may_have_happened: false } => Err(ProposeError::NotAppended),
            _ => Err(ProposeError::Unknown),
        }
    }

    /// Appends a command if this member leads.
    pub(crate) async fn propose_here(&self, command: M::Command, deadline: Instant) -> Answer<M> {
        let _permission = match timeout_at(deadline, self.permission(&command)).await {
            Ok(Ok(permission)) => permission,
            Ok(Err(answer)) => return answer,
            Err(_) => return Answer::NotLeading { may_have_happened: false },
        };
        match timeout_at(deadline, self.raft.client_write(Proposal::Change(Box::new(command)))).await {
            Ok(Ok(response)) => {
                // A command that came before the group's first state has no outcome, and no effect.
                response.data.map_or(Answer::NotLeading { may_have_happened: false }, Answer::Proposed)
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Answer::NotLeading { may_have_happened: false }
            }
            Ok(Err(_)) | Err(_) => Answer::NotLeading { may_have_happened: true },
        }
    }

    /// Waits until a command may be appended.
    ///
    /// # Errors
    /// The answer if it may not.
    async fn permission(&self, command: &M::Command) -> Result<Permission<'_>, Answer<M>> {
        if !M::is_guarded(command) {
            return Ok(Permission::Shared { _guard: self.appending.read().await });
        }
        let guard = self.appending.write().await;
        // Once this is applied, so is all before it, also commands of an earlier leader and of proposers that have given up.
        let barrier = self.raft.write_blank().await.map_err(drop);
        let checked = match barrier {
            Ok(_) => self.check(command.clone()).await,
            Err(()) => None,
        };
        match checked {
            Some(Ok(())) => Ok(Permission::Exclusive { _guard: guard }),
            Some(Err(outcome)) => Err(Answer::Proposed(outcome)),
            None => Err(Answer::NotLeading { may_have_happened: false }),
        }
    }

    /// Checks a command on the applied state; `None` if there is no state or this member has ended.
    async fn check(&self, command: M::Command) -> Option<Result<(), M::Outcome>> {
        let checking = self.raft.with_state_machine(move |state| {
            let checked = state.is_founded.then(|| state.machine.check(&command));
            Box::pin(std::future::ready(checked))
        });
        checking.await.ok().flatten()
    }
}

#[cfg(test)]
mod tests;
