//! A member's state machine, with the log's place and the group's members beside it.
//!
//! Invariant: all three are stored in one transaction, and the log keeps every entry after the stored place.

use std::io;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use serde::{Deserialize, Serialize};

use slipring_tasks::block_in_place;

use crate::engine::encoding::encode;
use crate::engine::machine::Machine;
use crate::engine::store::Store;
use crate::engine::types::{Entry, LogId, Proposal, Snapshot, SnapshotMeta, StoredMembership, Types};

/// The record's name. It and the name of the state in it are part of every stored format.
const STATE: &str = "document";

#[derive(Clone, Serialize, Deserialize)]
struct Record<S> {
    applied: Option<LogId>,
    membership: StoredMembership,
    #[serde(rename = "layout")]
    state: Option<S>,
}

/// The state machine, as the Raft library drives it.
pub(crate) struct State<M> {
    pub(crate) machine: M,
    /// Whether the machine has its first state.
    pub(crate) is_founded: bool,
    /// The last entry applied.
    pub(crate) applied: Option<LogId>,
    /// The group's members, as of that entry.
    pub(crate) membership: StoredMembership,
    store: Store,
    /// The last entry applied in the state that is stored.
    stored: Option<LogId>,
}

/// Whether a database holds a state of this group.
pub(crate) fn is_founded<M: Machine>(store: &Store) -> io::Result<bool> {
    Ok(store.get::<Record<M::Snapshot>>(STATE)?.is_some_and(|record| record.state.is_some()))
}

impl<M: Machine> State<M> {
    /// Brings a new machine to the stored state, if there is one.
    pub(crate) fn open(store: Store, machine: M) -> io::Result<Self> {
        let record = store.get::<Record<M::Snapshot>>(STATE)?;
        let (applied, membership, snapshot) = match record {
            Some(record) => (record.applied, record.membership, record.state),
            None => Default::default(),
        };
        let mut state = Self { machine, is_founded: false, applied, membership, store, stored: applied };
        snapshot.into_iter().for_each(|snapshot| state.install(snapshot));
        state.machine.publish();
        Ok(state)
    }

    fn install(&mut self, snapshot: M::Snapshot) {
        self.machine.install(snapshot);
        self.is_founded = true;
    }

    fn as_record(&self) -> Record<M::Snapshot> {
        let state = self.is_founded.then(|| self.machine.snapshot());
        Record { applied: self.applied, membership: self.membership.clone(), state }
    }

    /// The record's name and its bytes.
    pub(crate) fn record(&self) -> (&'static str, Bytes) {
        (STATE, encode(&self.as_record()))
    }

    /// Stores the state unless it is stored already.
    fn save(&mut self) -> io::Result<()> {
        if self.stored != self.applied {
            self.store.put(STATE, &self.as_record())?;
            self.stored = self.applied;
        }
        Ok(())
    }

    /// Applies one entry in memory. The outcome of a command; other entries have none.
    pub(crate) fn apply_entry(&mut self, entry: Entry<M>) -> Option<M::Outcome> {
        let log_id = entry.log_id();
        self.applied = Some(log_id);

        match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership);
                None
            }
            EntryPayload::Normal(Proposal::Found(first)) => {
                if !self.is_founded {
                    self.install(*first);
                }
                None
            }
            EntryPayload::Normal(Proposal::Change(command)) => {
                self.is_founded.then(|| self.machine.apply(log_id.index, *command))
            }
        }
    }

    /// Stores the state and returns it as a snapshot: the library removes the log's entries up to its end.
    fn stored_snapshot(&mut self) -> io::Result<Snapshot<M>> {
        block_in_place(|| {
            self.save()?;
            let Record { applied, membership, state } = self.as_record();
            let meta = SnapshotMeta { last_log_id: applied, last_membership: membership };
            Ok(Snapshot::<M> { meta, snapshot: state })
        })
    }
}

impl<M: Machine> RaftStateMachine<Types<M>> for State<M> {
    type SnapshotData = Option<M::Snapshot>;
    type SnapshotBuilder = Built<M>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types<M>>>> + Unpin + OptionalSend,
    {
        let was_founded = self.is_founded;
        let mut answers = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            // A layout of many partitions takes long to compute.
            let outcome = block_in_place(|| self.apply_entry(entry));
            answers.extend(responder.map(|responder| (responder, outcome)));
        }
        block_in_place(|| {
            if M::IS_STORED_PER_BATCH || self.is_founded != was_founded {
                self.save()?;
            }
            self.machine.publish();
            io::Result::Ok(())
        })?;
        answers.into_iter().for_each(|(responder, outcome)| responder.send(outcome));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Built<M> {
        // Built here, between two batches: a builder that runs beside them could store an older state over a newer one.
        Built(Some(self.stored_snapshot()))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Option<M::Snapshot>,
    ) -> io::Result<()> {
        (self.applied, self.membership) = (meta.last_log_id, meta.last_membership.clone());
        snapshot.into_iter().for_each(|snapshot| self.install(snapshot));
        self.save()?;
        self.machine.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot<M>>> {
        self.applied.is_some().then(|| self.stored_snapshot()).transpose()
    }
}

/// A snapshot that is ready.
pub(crate) struct Built<M: Machine>(Option<io::Result<Snapshot<M>>>);

impl<M: Machine> RaftSnapshotBuilder<Types<M>> for Built<M> {
    type SnapshotData = Option<M::Snapshot>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot<M>> {
        self.0.take().unwrap_or_else(|| Err(io::Error::other("the snapshot was taken already")))
    }
}
