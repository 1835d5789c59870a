//! The election of a founder among nodes that start at once: one machine per node without a cluster.
//!
//! Nodes exchange their [`Standing`]. A node that sees the expected number of nodes, with itself as the
//! lowest, makes an [`Attempt`]: it asks all others to follow it. It founds the cluster once that many nodes
//! have promised to. A node persists its promise before it announces it, and gives it to one attempt at a
//! time. It releases the promise only after a report from the attempt's founder that the attempt was
//! abandoned. If the founder is never heard from again, the promise stays.
//!
//! Invariant: of fewer than twice the expected number of nodes, at most one founds a cluster. Any two sets of
//! promises share a node, and that node made its second promise only once the first attempt could no longer
//! succeed.
//! Source: Lamport, "The Part-Time Parliament" (1998), for the promises; Consul's bootstrap-expect, for the
//! expected number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_model::{ClusterId, Moment, NodeId, limits};

/// A node that has been silent for this long does not count.
const PRESENCE: Duration = Duration::from_secs(6);

/// One attempt of one node to found a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attempt {
    /// The node that makes the attempt.
    pub founder: NodeId,
    /// The incarnation of that node.
    pub incarnation: u64,
    /// The number of the attempt within that incarnation.
    pub round: u64,
}

/// A node's announcement of its own state while clusters form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The node.
    pub node: NodeId,
    /// The number of its starts.
    pub incarnation: u64,
    /// The number of nodes that it expects before one of them founds; 0 if it never takes part.
    pub expected: u32,
    /// Its latest attempt. Earlier ones are abandoned.
    pub round: u64,
    /// Whether that attempt is in progress.
    pub is_attempting: bool,
    /// The attempt that it has promised to follow.
    pub promised: Option<Attempt>,
    /// The cluster that it belongs to.
    pub cluster: Option<ClusterId>,
}

impl Standing {
    /// A member of a cluster.
    #[must_use]
    pub fn member(node: NodeId, incarnation: u64, cluster: ClusterId) -> Self {
        Self { cluster: Some(cluster), ..Self::joiner(node, incarnation) }
    }

    /// A node without a cluster that joins and never founds.
    #[must_use]
    pub fn joiner(node: NodeId, incarnation: u64) -> Self {
        let (expected, round, is_attempting) = (0, 0, false);
        Self { node, incarnation, expected, round, is_attempting, promised: None, cluster: None }
    }

    fn attempt(&self) -> Attempt {
        Attempt { founder: self.node, incarnation: self.incarnation, round: self.round }
    }

    /// Whether this announcement proves that an attempt was abandoned.
    fn is_past(&self, attempt: Attempt) -> bool {
        self.node == attempt.founder && self.cluster.is_none() && self.attempt() > attempt
    }
}

/// An event for the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// A node announced its state, in a request or a reply. Announcements may be late, lost or duplicated.
    Heard(Standing),
    /// A promise is on disk.
    Persisted(Attempt),
    /// All known addresses have been contacted: decide now.
    Asked,
}

/// An instruction to the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Persist this promise, replace any earlier one, and then announce it.
    Persist(Attempt),
    /// Found a cluster. Sent at most once, and never followed by another effect.
    Found,
    /// Join this cluster: one of its members answered.
    Join(ClusterId),
    /// Do not start, for this reason.
    Refuse(Refusal),
}

/// Why a node must not continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another node expects a different number of nodes.
    Mismatch {
        /// The other node.
        node: NodeId,
        /// The number that it expects.
        expected: u32,
    },
    /// Members of two different clusters answered.
    TwoClusters([(NodeId, ClusterId); 2]),
}

struct Known {
    standing: Standing,
    heard_at: Moment,
}

/// The founder election of one node.
pub struct Founding {
    me: Standing,
    /// The promise that is being persisted.
    pending: Option<Attempt>,
    /// The nodes that have promised to follow this node's attempt.
    followers: BTreeSet<NodeId>,
    known: BTreeMap<NodeId, Known>,
    has_decided: bool,
}

impl Founding {
    /// A node without a cluster that waits for `expected` nodes, itself included. `promised` is the promise on its
    /// disk.
    #[must_use]
    pub fn new(node: NodeId, incarnation: u64, expected: u32, promised: Option<Attempt>) -> Self {
        let me = Standing { expected, ..Standing::joiner(node, incarnation) };
        // An attempt of an earlier start of this node founded nothing, or this node would be a member.
        let promised = promised.filter(|attempt| !me.is_past(*attempt));
        Self {
            me: Standing { promised, ..me },
            pending: None,
            followers: BTreeSet::new(),
            known: BTreeMap::new(),
            has_decided: false,
        }
    }

    /// This node's current announcement.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.me
    }

    /// The number of expected nodes that are present, this one included.
    #[must_use]
    pub fn seen(&self, now: Moment) -> usize {
        self.fellows(now).count() + 1
    }

    /// The node that holds this node's promise and is silent.
    #[must_use]
    pub fn awaited(&self, now: Moment) -> Option<NodeId> {
        let founder = self.me.promised?.founder;
        (founder != self.me.node && !self.present(now).any(|seen| seen.node == founder)).then_some(founder)
    }

    /// Applies one input.
    pub fn handle(&mut self, now: Moment, input: Input, effects: &mut Vec<Effect>) {
        if self.has_decided {
            return;
        }
        match input {
            Input::Heard(standing) => self.heard(now, standing, effects),
            Input::Persisted(attempt) => self.persisted(attempt),
            Input::Asked => self.decide(now, effects),
        }
    }

    fn heard(&mut self, now: Moment, told: Standing, effects: &mut Vec<Effect>) {
        if told.node == self.me.node || !self.note(now, told) {
            return;
        }
        self.me.promised = self.me.promised.filter(|attempt| !told.is_past(*attempt));
        self.pending = self.pending.filter(|attempt| !told.is_past(*attempt));
        if told.promised == Some(self.me.attempt()) && self.me.is_attempting {
            self.followers.insert(told.node);
        }
        if told.is_attempting && self.may_follow(now, told.node) {
            self.step_back();
            self.promise(told.attempt(), effects);
        }
    }

    /// Records an announcement, unless a later one of the same node is known.
    fn note(&mut self, now: Moment, told: Standing) -> bool {
        let is_full = self.known.len() >= limits::NODES_MAX;
        match self.known.get_mut(&told.node) {
            // A member stays a member.
            Some(known) if told.cluster.is_none() && known.standing.cluster.is_some() => return false,
            Some(known) if told.cluster.is_none() && told.attempt() < known.standing.attempt() => {
                return false;
            }
            Some(known) => *known = Known { standing: told, heard_at: now },
            None if is_full => return false,
            None => drop(self.known.insert(told.node, Known { standing: told, heard_at: now })),
        }
        true
    }

    /// Whether this node may promise to follow `node`: both expect the same number, and no lower node is
    /// present.
    fn may_follow(&self, now: Moment, node: NodeId) -> bool {
        let has_cluster = self.present(now).any(|seen| seen.cluster.is_some());
        let lowest = self.fellows(now).map(|fellow| fellow.node).min();
        !has_cluster && lowest == Some(node) && node < self.me.node
    }

    fn promise(&mut self, attempt: Attempt, effects: &mut Vec<Effect>) {
        if self.me.promised.is_none() && self.pending.is_none() {
            self.pending = Some(attempt);
            effects.push(Effect::Persist(attempt));
        }
    }

    fn persisted(&mut self, attempt: Attempt) {
        if self.pending != Some(attempt) {
            return;
        }
        self.me.promised = self.pending.take();
        if self.me.is_attempting && attempt == self.me.attempt() {
            self.followers.insert(self.me.node);
        }
    }

    /// Abandons this node's attempt. That releases every promise to follow it.
    fn step_back(&mut self) {
        if !self.me.is_attempting {
            return;
        }
        self.me.is_attempting = false;
        self.me.round += 1;
        self.followers.clear();
        let me = self.me;
        self.me.promised = me.promised.filter(|attempt| !me.is_past(*attempt));
        self.pending = self.pending.filter(|attempt| !me.is_past(*attempt));
    }

    fn decide(&mut self, now: Moment, effects: &mut Vec<Effect>) {
        let awaited = self.me.promised.map(|attempt| attempt.founder);
        self.known.retain(|node, known| is_present(now, known) || Some(*node) == awaited);
        if let Some(effect) = self.cluster(now).or_else(|| self.mismatch(now)) {
            self.step_back();
            return effects.push(effect);
        }
        let is_lowest = self.fellows(now).all(|fellow| self.me.node < fellow.node);
        if !is_lowest {
            return self.step_back();
        }
        let is_bound = self.me.promised.is_some() || self.pending.is_some();
        if !self.me.is_attempting && !is_bound && self.seen(now) >= self.me.expected as usize {
            self.me.is_attempting = true;
            self.me.round += 1;
            self.promise(self.me.attempt(), effects);
        }
        if self.is_followed(now) {
            self.has_decided = true;
            effects.push(Effect::Found);
        }
    }

    /// The effect that present members of clusters call for.
    fn cluster(&self, now: Moment) -> Option<Effect> {
        let mut members = self.present(now).filter_map(|seen| Some((seen.node, seen.cluster?)));
        let first = members.next()?;
        let other = members.find(|(_, cluster)| *cluster != first.1);
        Some(
            other.map_or(Effect::Join(first.1), |other| Effect::Refuse(Refusal::TwoClusters([first, other]))),
        )
    }

    fn mismatch(&self, now: Moment) -> Option<Effect> {
        let differs = |seen: &&Standing| seen.expected != 0 && seen.expected != self.me.expected;
        let other = self.present(now).find(differs)?;
        Some(Effect::Refuse(Refusal::Mismatch { node: other.node, expected: other.expected }))
    }

    /// Whether the expected number and a majority of the present nodes have promised to follow this node.
    fn is_followed(&self, now: Moment) -> bool {
        let followers = self.fellows(now).filter(|fellow| self.followers.contains(&fellow.node)).count();
        let all = followers + usize::from(self.followers.contains(&self.me.node));
        self.me.is_attempting && all >= self.me.expected as usize && all * 2 > self.seen(now)
    }

    fn present(&self, now: Moment) -> impl Iterator<Item = &Standing> {
        self.known.values().filter(move |known| is_present(now, known)).map(|known| &known.standing)
    }

    /// The other present nodes without a cluster that expect the same number.
    fn fellows(&self, now: Moment) -> impl Iterator<Item = &Standing> {
        let is_fellow = |seen: &&Standing| seen.cluster.is_none() && seen.expected == self.me.expected;
        self.present(now).filter(is_fellow)
    }
}

fn is_present(now: Moment, known: &Known) -> bool {
    now.since(known.heard_at) <= PRESENCE
}

#[cfg(test)]
mod tests;
