//! The nodes that this node looks for: those of the roster, and the known peers.
//!
//! The roster lists the nodes that may be members according to the layout, and their addresses. Known peers are
//! persisted, and probed until they answer again.
//!
//! Invariant: with a roster, the view holds only nodes in it, each at the roster's address if there is one. A
//! node that has sent no claim yet has incarnation 0, so that its first claim wins.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use slipring_model::NodeId;

use super::{Effect, Membership, Step, Timer};
use crate::known::KnownPeer;
use crate::member::{Incarnation, Member, Metadata};
use crate::message::Message;
use crate::table::Belief;

/// The most peers probed at one time. The others follow shortly after.
const TRIES_AT_ONCE_MAX: usize = 16;
/// How long changes of the list may wait before it is persisted.
const PERSIST_AFTER: Duration = Duration::from_secs(5);

impl Membership {
    /// Whether a node may be a member.
    pub(super) fn admits(&self, node: &NodeId) -> bool {
        self.roster.as_ref().is_none_or(|roster| roster.contains_key(node))
    }

    /// A member with its address in the roster. The address that it announces may be valid only on its own
    /// machine.
    pub(super) fn as_listed(&self, member: Member) -> Member {
        let listed = self.roster.as_ref().and_then(|roster| roster.get(&member.node).copied().flatten());
        Member { address: listed.unwrap_or(member.address), ..member }
    }

    pub(super) fn change_roster(
        &mut self,
        step: &mut Step<'_>,
        roster: BTreeMap<NodeId, Option<SocketAddr>>,
    ) {
        let out: Vec<NodeId> = self
            .table
            .iter()
            .map(|record| record.member.node)
            .filter(|node| !roster.contains_key(node))
            .collect();
        for node in out {
            self.table.remove(&node);
            self.probes.own.retain(|_, probe| probe.target() != node);
        }
        self.known.retain(|node| roster.contains_key(node));
        for (node, address) in &roster {
            if let Some(address) = address.filter(|_| *node != self.me.node) {
                self.list(step, *node, address);
            }
        }
        self.roster = Some(roster);
    }

    /// Ensures that a node of the roster is in the view at this address, and probes new ones.
    fn list(&mut self, step: &Step<'_>, node: NodeId, address: SocketAddr) {
        match self.table.get_mut(&node) {
            Some(record) if record.member.address == address => return,
            Some(record) => {
                let old = std::mem::replace(&mut record.member.address, address);
                self.known.moved(old, node);
            }
            None => {
                let incarnation = Incarnation::default();
                let member = Member { node, address, incarnation, metadata: Metadata::default() };
                if !self.table.insert(member, &mut self.rng) {
                    self.counters.members_refused = self.counters.members_refused.saturating_add(1);
                    return;
                }
            }
        }
        self.known.learn(KnownPeer { address, node: Some(node), seen_unix_ms: 0 }, step.now);
    }

    /// A stream with a member was established. The probe tells the member its believed state, so that it can
    /// refute it to all. If no datagrams reach it, only this node counts it as alive again.
    pub(super) fn peer_connected(&mut self, step: &mut Step<'_>, node: NodeId) {
        let Some(record) = self.table.get(&node) else { return };
        let (member, is_gone) = (record.member.clone(), record.is_gone());
        if !is_gone {
            return self.restore(step, node);
        }
        let token = self.rng.u64(..);
        let ping = Message::Ping { token, target: None, incarnation: Incarnation::default() };
        self.send(step, member.address, Some(node), ping);
        if let Some(record) = self.table.get_mut(&node) {
            record.belief = Belief::Alive;
        }
        self.table.enter(node, &mut self.rng);
        self.note_known(step, &member);
        step.push(Effect::Up(member));
    }

    pub(super) fn learn(&mut self, step: &mut Step<'_>, address: SocketAddr) {
        if address != self.me.address {
            self.known.learn(KnownPeer { address, node: None, seen_unix_ms: 0 }, step.now);
        }
    }

    /// Records a datagram of a member, unless the member is believed gone.
    pub(super) fn seen(&mut self, step: &Step<'_>, member: &Member) {
        if self.is_alive(&member.node) {
            self.note_known(step, member);
        }
    }

    pub(super) fn note_known(&mut self, step: &Step<'_>, member: &Member) {
        let unix_ms = self.zero_unix_ms.saturating_add(step.now.0 / 1_000);
        self.known.seen(member.address, member.node, unix_ms);
    }

    /// Probes the peers that are due. The probe tells the peer its believed state, so that the peer can
    /// refute it. It names no target, because another node may have the address now.
    pub(super) fn rejoin(&mut self, step: &mut Step<'_>) {
        self.agenda.rejoin = None;
        for (address, node) in self.known.take_due(step.now, TRIES_AT_ONCE_MAX, &mut self.rng) {
            let token = self.rng.u64(..);
            let incarnation = Incarnation::default();
            self.send(step, address, node, Message::Ping { token, target: None, incarnation });
        }
    }

    pub(super) fn persist(&mut self, step: &mut Step<'_>) {
        self.agenda.persist = None;
        if let Some(list) = self.known.take_changed() {
            step.push(Effect::Persist(list));
        }
    }

    /// Arms the timers that the list needs, unless earlier ones are armed.
    pub(super) fn schedule_known(&mut self, step: &mut Step<'_>) {
        if self.known.is_changed() && self.agenda.persist.is_none() {
            let at = step.now.after(PERSIST_AFTER);
            self.agenda.persist = Some(at);
            step.arm(Timer::Persist, at);
        }
        let Some(due) = self.known.next_due() else { return };
        // A short delay, so that many peers due at once are probed in groups.
        let due = due.max(step.now.after(Duration::from_millis(10)));
        if self.agenda.rejoin.is_none_or(|at| due < at) {
            self.agenda.rejoin = Some(due);
            step.arm(Timer::Rejoin, due);
        }
    }
}
