//! Going on without a lost majority, at an operator's command: one stopped member makes itself the only voter.
//!
//! Entries that this member never received are lost. So the member with the latest entry must be the one; the others
//! follow it then. Source: Ongaro's thesis (2014) leaves this to operators; the shape is that of etcd's
//! `--force-new-cluster`.

use std::collections::{BTreeMap, BTreeSet};

use openraft::entry::RaftEntry;
use openraft::{EntryPayload, Membership};
use slipring_model::{NodeId, planted};

use crate::engine::error::Error;
use crate::engine::lineage::Lineage;
use crate::engine::machine::Machine;
use crate::engine::state::State;
use crate::engine::status::EntryId;
use crate::engine::store::Store;
use crate::engine::types::{Entry, LogId, Payload, Proposal, Vote};

/// Places in the log that are left out, more than a lost majority may have agreed on since this member last heard of it:
/// machines take numbers from places, and a number may never mean two things.
const PLACES_LEFT_OUT: u64 = 1 << 20;

/// A stopped member, with every entry of its log applied, whether the group had agreed on it or not.
pub struct Stopped<M> {
    state: State<M>,
    store: Store,
    last: Option<LogId>,
}

impl<M: Machine> Stopped<M> {
    /// Reads the member's state and its log.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn open(store: Store, machine: M) -> Result<Self, Error> {
        let mut state = State::open(store.clone(), machine).map_err(Error::of)?;
        let from = state.applied.map_or(0, |id| id.index + 1);
        let mut last = state.applied;
        for entry in store.entries::<M>(from..).map_err(Error::of)? {
            last = Some(entry.log_id());
            // A command that the machine refuses has no effect, as it would have none when agreed on.
            state.apply_entry(entry);
        }
        Ok(Self { state, store, last })
    }

    /// The machine with all entries applied.
    pub fn machine(&self) -> &M {
        &self.state.machine
    }

    /// The last entry of the log.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.last.map(Into::into)
    }

    /// The nodes that vote.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let voters: BTreeSet<u64> = self.state.membership.voter_ids().collect();
        let nodes = self.state.membership.nodes();
        nodes.filter(|(id, _)| voters.contains(id)).map(|(_, node)| *node).collect()
    }

    /// Makes this member the only voter and removes the nodes in `lost`, in one step on disk. Returns the machine then.
    ///
    /// `prepare` may change the state before, and may give a command that counts as agreed on. It is told how many places
    /// of the log are left out, as the lost members may have used their numbers.
    ///
    /// # Errors
    /// The database cannot be used, or `prepare` fails: then nothing has changed on disk.
    pub fn recover(
        mut self,
        me: (NodeId, u64),
        lost: &[NodeId],
        prepare: impl FnOnce(&mut M, u64) -> Result<Option<M::Command>, Error>,
    ) -> Result<M, Error> {
        let lineage = Lineage::read(&self.store).map_err(Error::of)?.next(me.0, self.last);
        let voted = self.store.vote().map_err(Error::of)?.map_or(0, |vote| vote.leader_id.term);
        // Planted bug: a recovered layout group reuses numbers that the lost voters may have issued.
        let left_out = if planted("ReuseNumbers") { 0 } else { PLACES_LEFT_OUT };
        // As many terms are left out, because the lost majority may also have elected leaders that this member has missed.
        let vote = Vote::new(voted.max(self.last.map_or(0, |id| id.leader_id.term)) + left_out + 1, me.1);
        let before = LogId::new(vote.leader_id, self.last.map_or(0, |id| id.index) + left_out);
        let command = prepare(&mut self.state.machine, left_out)?;
        let command = command.map(|command| EntryPayload::Normal(Proposal::Change(Box::new(command))));
        let payloads = command.into_iter().chain([EntryPayload::Membership(self.alone(me, lost)?)]);
        let entry =
            |(index, payload): (u64, Payload<M>)| Entry::<M>::new(LogId::new(vote.leader_id, index), payload);
        let entries: Vec<Entry<M>> = (before.index + 1..).zip(payloads).map(entry).collect();
        for entry in &entries {
            self.state.apply_entry(entry.clone());
        }
        let records = [lineage.record(), self.state.record()];
        self.store.replace::<M>(before, &entries, &vote, &records).map_err(Error::of)?;
        Ok(self.state.machine)
    }

    /// The group's members without the lost ones, and `me` as the only voter.
    fn alone(&self, me: (NodeId, u64), lost: &[NodeId]) -> Result<Membership<u64, NodeId>, Error> {
        let mut members: BTreeMap<u64, NodeId> =
            self.state.membership.nodes().map(|(id, node)| (*id, *node)).collect();
        members.retain(|_, node| !lost.contains(node));
        members.insert(me.1, me.0);
        Membership::new(vec![BTreeSet::from([me.1])], members).map_err(Error::of)
    }
}
