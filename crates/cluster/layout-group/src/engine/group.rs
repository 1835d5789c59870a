//! A member of a group: founding it, resuming, answering other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Config, Instant as _, Raft, RaftMetrics, SnapshotPolicy};
use parking_lot::Mutex;
use slipring_model::NodeId;
use thiserror::Error;
use tokio::sync::RwLock;
use tokio::time::{Instant, timeout};

use crate::engine::courier::Courier;
use crate::engine::encoding::{decode, encode};
use crate::engine::error::Error;
use crate::engine::lineage::{Lineage, Verdict};
use crate::engine::machine::Machine;
use crate::engine::members::Landmark;
use crate::engine::messages::{Answer, Call, Parcel, malformed};
use crate::engine::peers::Peers;
use crate::engine::quiet::quietly;
use crate::engine::state::{self, State};
use crate::engine::status::GroupStatus;
use crate::engine::store::Store;
use crate::engine::types::{LogId, Proposal, Runtime, Snapshot, Types, Vote};

/// How long a founder has to become leader of a group of one.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(10);
/// A member without an answer of a majority, or without a call of a leader, for this long is cut off: several heartbeats, and
/// longer than an election.
const ANSWERED_WITHIN: Duration = Duration::from_secs(3);
/// Entries kept after a snapshot, for members that are a little behind.
const ENTRIES_KEPT: u64 = 200;

/// How the group keeps time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Between two heartbeats of the leader, in milliseconds.
    pub heartbeat_ms: u64,
    /// Without a heartbeat for this long, drawn between the two, members elect another leader; milliseconds.
    pub election_ms: (u64, u64),
    /// Entries between two snapshots.
    pub snapshot_every: u64,
    /// The seed of all draws; the same seed draws the same.
    pub seed: u64,
    /// Whether the stored log is a copy, which may lack entries that its original has acknowledged.
    pub is_copy: bool,
}

/// How far a member can trust its log; see `doubt`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Doubt {
    /// Too few voters have answered.
    Unbounded,
    /// No committed entry is later than `last`, and no leader that may still commit has a vote below `leader`.
    Bounded {
        last: Option<LogId>,
        leader: Option<Vote>,
    },
    Settled,
}

impl Default for Settings {
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_ms: (500, 1_000), snapshot_every: 500, seed: 0, is_copy: false }
    }
}

/// Why a request of another member has no answer.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AnswerError {
    /// The group was recovered without the asker, which must not take part any more.
    #[error("the Raft group was recovered without this node")]
    LeftBehind,
    /// This member knows of changes that the recovered one had not heard of: it must not go on.
    #[error(
        "the Raft group was recovered from a node that had not heard of all that this one has: recover it from this \
         one instead, or remove this data directory and join again"
    )]
    KnewLess,
    /// The asker's group and this one were recovered apart from each other: only one of the two may go on.
    #[error("the Raft group was recovered twice, apart from each other")]
    Apart {
        /// Whether it is this one.
        goes_on: bool,
    },
    /// The asker's group was recovered, and no leader has told this member of it yet.
    #[error("the Raft group was recovered, and this node has not heard of it yet")]
    NotYet,
    /// The request cannot be read, or not be answered here.
    #[error(transparent)]
    Failed(Error),
}

/// This node's member of a group.
pub struct Group<M: Machine> {
    pub(crate) raft: Raft<Types<M>, State<M>>,
    pub(crate) peers: Peers,
    /// The only member of a group sends none, so that its timer rests.
    pub(crate) sends_heartbeats: AtomicBool,
    pub(crate) seed: u64,
    /// Taken to append a command. A guarded command is appended alone.
    pub(crate) appending: RwLock<()>,
    pub(crate) landmark: Mutex<Landmark<LogId>>,
    pub(crate) doubt: Mutex<Doubt>,
    name: String,
    known_at_start: Option<LogId>,
    /// When a leader has called this member last.
    called: Mutex<Option<Instant>>,
}

impl<M: Machine> Group<M> {
    /// Whether the group's state is in this database.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn has_state(store: &Store) -> Result<bool, Error> {
        state::is_founded::<M>(store).map_err(Error::of)
    }

    /// Starts the member `me`, a node and its number in the group, from the state and the log in `store`. A new member
    /// waits for a call of the leader.
    ///
    /// # Errors
    /// A record cannot be read.
    pub async fn resume(
        store: Store,
        machine: M,
        settings: Settings,
        me: (NodeId, u64),
        courier: Arc<dyn Courier>,
    ) -> Result<Self, Error> {
        let name = store.group().to_owned();
        let state = State::open(store.clone(), machine).map_err(Error::of)?;
        let config = settings.config(&name).map_err(Error::of)?;
        let known_at_start = state.applied.max(store.committed().map_err(Error::of)?);
        let peers = Peers::open(store.clone(), courier).map_err(Error::of)?;
        let starting = Raft::new(me.1, Arc::new(config), peers.clone(), store, state);
        let raft = Runtime::scope(settings.seed, quietly(starting)).await.map_err(Error::of)?;
        Ok(Self {
            raft,
            peers,
            sends_heartbeats: AtomicBool::new(true),
            seed: settings.seed,
            appending: RwLock::default(),
            landmark: Mutex::new(Landmark::default()),
            doubt: Mutex::new(if settings.is_copy { Doubt::Unbounded } else { Doubt::Settled }),
            name,
            known_at_start,
            called: Mutex::default(),
        })
    }

    /// Founds the group with `me` as its only voter and `first` as its first state. May be repeated after a failure.
    ///
    /// # Errors
    /// The database cannot be written.
    pub async fn found(&self, me: (NodeId, u64), first: M::Snapshot) -> Result<(), Error> {
        let failed =
            |error: &dyn std::fmt::Display| Error(format!("the group could not be founded: {error}"));
        let founding = async {
            let is_begun = self.raft.is_initialized().await.map_err(|error| failed(&error))?;
            if !is_begun {
                let members = BTreeMap::from([(me.1, me.0)]);
                self.raft.initialize(members).await.map_err(|error| failed(&error))?;
            }
            while !self.is_leader() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let first = Proposal::Found(Box::new(first));
            self.raft.client_write(first).await.map_err(|error| failed(&error)).map(drop)
        };
        let founded = timeout(FOUNDING_TIMEOUT, Runtime::scope(self.seed, founding));
        founded.await.unwrap_or_else(|_| Err(Error("the group could not be founded in time".to_owned())))
    }

    /// Answers one request of another member.
    ///
    /// # Errors
    /// [`AnswerError`].
    pub async fn answer(&self, request: Bytes) -> Result<Bytes, AnswerError> {
        let Parcel { lineage, call, .. } = self.open(&request)?;
        let is_of_leader = call.is_of_leader();
        self.meet(&lineage, is_of_leader)?;
        if let Some(refusal) = self.refuse_in_doubt(&call).await {
            return Ok(encode(&refusal));
        }
        if is_of_leader {
            *self.called.lock() = Some(Instant::now());
        }
        let answer = Runtime::scope(self.seed ^ 2, self.answer_call(call)).await;
        Ok(encode(&answer))
    }

    /// Shows this node's lineage to a member. If the member's group went on without this node, the courier learns it.
    pub async fn greet(&self, to: NodeId, patience: Duration) {
        // Nothing here depends on the answer.
        let _ = self.peers.call(to, Call::<M>::Greet, patience).await;
    }

    /// Judges a request of a node that is no member, and does nothing about it.
    ///
    /// # Errors
    /// [`AnswerError`].
    pub fn judge(&self, request: &[u8]) -> Result<(), AnswerError> {
        self.meet(&self.open(request)?.lineage, false)
    }

    fn open(&self, request: &[u8]) -> Result<Parcel<M>, AnswerError> {
        let parcel: Parcel<M> = decode(request).map_err(|error| AnswerError::Failed(malformed(error)))?;
        if parcel.group != self.name {
            let message = format!("a request for the {} group went to the {} group", parcel.group, self.name);
            return Err(AnswerError::Failed(Error(message)));
        }
        Ok(parcel)
    }

    fn meet(&self, lineage: &Lineage, is_of_leader: bool) -> Result<(), AnswerError> {
        let known = self.known();
        let ancestry = &self.peers.ancestry;
        let verdict = ancestry.meet(lineage, known, is_of_leader);
        match verdict.map_err(|error| AnswerError::Failed(Error::of(error)))? {
            Verdict::Known => Ok(()),
            Verdict::LeftBehind if ancestry.current().is_followed(known) => Err(AnswerError::LeftBehind),
            Verdict::KnewLess => Err(AnswerError::KnewLess),
            Verdict::Apart { goes_on } => Err(AnswerError::Apart { goes_on }),
            Verdict::NotYet => Err(AnswerError::NotYet),
            Verdict::LeftBehind => {
                let message = "the Raft group was recovered, and not all members have heard of it yet";
                Err(AnswerError::Failed(Error(message.to_owned())))
            }
        }
    }

    /// The last entry that is agreed on, as far as this member has ever known.
    fn known(&self) -> Option<LogId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        self.known_at_start.max(metrics.local_committed).max(metrics.last_applied)
    }

    async fn answer_call(&self, call: Call<M>) -> Answer<M> {
        let failed = |error: &dyn std::fmt::Display| Answer::Failed(error.to_string());
        match call {
            Call::Append(rpc) => {
                let appended = self.raft.append_entries(rpc).await;
                appended.map_or_else(|error| failed(&error), |result| Answer::Append(result.into()))
            }
            Call::Vote(rpc) => self.raft.vote(rpc).await.map_or_else(|error| failed(&error), Answer::Vote),
            Call::PreVote(rpc) => {
                self.raft.pre_vote(rpc).await.map_or_else(|error| failed(&error), Answer::Vote)
            }
            Call::Snapshot { vote, meta, document } => {
                let snapshot = Snapshot::<M> { meta, snapshot: document };
                let installed = self.raft.install_full_snapshot(vote, snapshot).await;
                installed.map_or_else(|error| failed(&error), Answer::Snapshot)
            }
            Call::Transfer(rpc) => {
                let transferred = self.raft.handle_transfer_leader(rpc).await;
                transferred.map_or_else(|error| failed(&error), Answer::Transfer)
            }
            Call::Greet => Answer::Greeted,
            Call::Propose { command, deadline_ms } => {
                self.propose_here(command, Instant::now() + Duration::from_millis(deadline_ms)).await
            }
        }
    }

    /// The node that leads, as far as this member knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&metrics.current_leader?).copied()
    }

    /// Whether this member leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// This member's view of its group.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let leader = self.leader();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        GroupStatus {
            leader,
            is_leading: metrics.state.is_leader(),
            is_alone: self.is_alone(&metrics),
            ballot: metrics.vote.leader_id.into(),
            committed: metrics.local_committed.map(Into::into),
            applied: metrics.last_applied.map(Into::into),
            voters: membership.voter_ids().filter_map(|id| membership.get_node(&id).copied()).collect(),
        }
    }

    /// Whether a leader of several voters has had no answer of a majority lately, or another member no call of a leader.
    fn is_alone(&self, metrics: &RaftMetrics<Types<M>>) -> bool {
        if !metrics.state.is_leader() {
            return self.called.lock().is_none_or(|called| called.elapsed() >= ANSWERED_WITHIN);
        }
        let is_answered =
            metrics.last_quorum_acked.is_some_and(|acked| acked.into_inner().elapsed() < ANSWERED_WITHIN);
        metrics.membership_config.voter_ids().count() > 1 && !is_answered
    }

    /// The reason why this member cannot go on, if so: its log or its state could not be stored.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match &metrics.running_state {
            Err(Fatal::Stopped) | Ok(()) => None,
            Err(fatal) => Some(fatal.to_string()),
        }
    }

    /// Whether this member has ended, by itself or by [`Group::shutdown`].
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.raft.metrics().borrow_watched().running_state.is_err()
    }

    /// Runs a task that belongs to this member, with draws of its own: the same seed draws the same.
    pub fn with_own_draws<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F, M> {
        Runtime::scope(self.seed ^ 1, task)
    }

    /// Stops this member.
    pub async fn shutdown(&self) {
        if self.raft.shutdown().await.is_err() {
            tracing::warn!(group = self.name, "the Raft group's task had ended before it was stopped");
        }
    }
}

impl Settings {
    fn config(&self, group: &str) -> Result<Config, openraft::ConfigError> {
        Config {
            cluster_name: group.to_owned(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_ms.0,
            election_timeout_max: self.election_ms.1,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: ENTRIES_KEPT,
            enable_pre_vote: Some(true),
            enable_elect: !self.is_copy,
            enable_leader_restore: Some(!self.is_copy),
            // A member that has reclaimed its id lacks the entries that a copy of it has acknowledged.
            allow_log_reversion: Some(true),
            ..Config::default()
        }
        .validate()
    }
}

#[cfg(test)]
mod tests;
