//! The document in which a cluster keeps its place in a federation. It is stored as JSON, so new fields need defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::{ClusterId, Error, ErrorKind};
use slipring_names::Member;
use slipring_names::acceptor::{Seat, Terms};
use slipring_node::Node;
use slipring_ring::{INTENTS_LEVEL, NodeState};

use crate::limits::LISTED_NODES_MAX;
use crate::passport::{Issuer, Passport};
use crate::roster::{Profile, RemoteNode, Roster};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) region: String,
    /// Absent until the cluster invites or joins.
    pub(crate) issuer: Option<Issuer>,
    /// The number of federations that it has joined.
    pub(crate) life: u32,
    /// The id of the latest attempt to join, and its invitation while it is under way.
    pub(crate) join: u64,
    pub(crate) joining: Option<String>,
    /// The next page of earlier lives with names to submit. `None` if all are submitted.
    pub(crate) submitted: Option<u64>,
    /// All names on the pages before this one are decided.
    pub(crate) finished: u64,
    pub(crate) place: Place,
    /// The seat of the only other member, after this cluster has removed it by force. It learns that when it returns.
    #[serde(default)]
    pub(crate) forced_out: Option<Seat>,
    /// The clone that has made this document its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clone: Option<ClusterId>,
}

/// The part of the document that ends with the membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) member: Member,
    pub(crate) roster: Roster,
    pub(crate) standing: Standing,
    pub(crate) is_leaving: bool,
    pub(crate) invitations: Vec<Issued>,
    /// For each other cluster: the next page of its log to learn.
    pub(crate) learned: BTreeMap<Member, u64>,
    /// For each other cluster: the most names that it has reported in its log.
    pub(crate) seen: BTreeMap<Member, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Standing {
    Voting,
    /// The others have removed it. It takes no names, because they would not be unique.
    Removed,
    /// Another cluster has seen votes of it that it no longer has.
    Forgot,
}

/// An invitation, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Issued {
    pub(crate) hash: [u8; 32],
    pub(crate) expires_ms: u64,
    /// The attempt to join that has used it.
    pub(crate) used_by: Option<u64>,
    /// The time at which a rotation or a refusal has ended it after its use.
    pub(crate) ended_ms: Option<u64>,
    /// The latest attempts that were refused before its use.
    #[serde(default)]
    pub(crate) refused: Vec<u64>,
    /// Whether it admits only a cluster whose region has no other member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_new_region: bool,
}

impl State {
    pub(crate) fn new(federation: u64) -> Self {
        let place = Place::new(Member(1), Roster::alone(federation, 0));
        Self {
            region: String::new(),
            issuer: None,
            life: 0,
            join: 0,
            joining: None,
            submitted: None,
            finished: 0,
            place,
            forced_out: None,
            clone: None,
        }
    }

    pub(crate) fn seat(&self) -> Seat {
        Seat { federation: self.place.roster.federation, member: self.place.member }
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.place.roster
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.place.roster.members.epoch()
    }

    pub(crate) fn terms(&self) -> Terms {
        Terms { seat: self.voting_seat().ok(), life: self.life, members: self.roster().members.clone() }
    }

    /// The seat of this cluster, or the reason why it does not vote.
    pub(crate) fn voting_seat(&self) -> Result<Seat, Error> {
        let problem = match self.place.standing {
            Standing::Voting => return Ok(self.seat()),
            Standing::Removed => "was removed from its federation",
            Standing::Forgot => "has lost votes, as after a restore from a backup",
        };
        Err(Error::unavailable(format!(
            "this cluster {problem}, so it decides no names; nothing was done: use another cluster, and let this one join \
             again with a new invitation"
        )))
    }

    /// Whether this cluster has lost its links to the others without asking to leave.
    pub(crate) fn is_excluded(&self) -> bool {
        self.place.standing != Standing::Voting && !self.place.is_leaving
    }

    /// The other members.
    pub(crate) fn others(&self) -> impl Iterator<Item = Member> {
        self.roster().members.all().filter(|member| *member != self.place.member)
    }

    /// Whether this cluster votes with this seat, together with `other`.
    pub(crate) fn is_linked(&self, seat: Seat, other: Member) -> bool {
        self.place.standing == Standing::Voting && self.seat() == seat && self.roster().has(other)
    }

    /// Follows a roster, if it is a later one.
    pub(crate) fn adopt(&mut self, roster: Roster) {
        let place = &mut self.place;
        place.roster.adopt(roster);
        place.learned.retain(|member, _| place.roster.has(*member));
        place.seen.retain(|member, _| place.roster.has(*member));
        if !place.roster.has(place.member) {
            place.standing = Standing::Removed;
        }
    }

    /// Founds a federation of this cluster alone. It keeps its names and its votes, so the epochs go on.
    pub(crate) fn stand_alone(&mut self, federation: u64) {
        self.place = Place::new(Member(1), Roster::alone(federation, self.epoch() + 1));
        self.joining = None;
    }

    /// Ends the membership that a clone has copied from its original. The other clusters never learn of the clone.
    pub(crate) fn adopt_as_clone(&mut self, clone: ClusterId, federation: u64) {
        self.stand_alone(federation);
        self.issuer = None;
        self.forced_out = None;
        self.clone = Some(clone);
    }

    pub(crate) fn passport(&self, node: &Node) -> Result<Passport, Error> {
        self.issuer.as_ref().and_then(|issuer| issuer.passport(node)).ok_or_else(no_authority)
    }

    /// The present profile of this cluster.
    pub(crate) fn profile(&self, node: &Node) -> Profile {
        let authority = self.issuer.as_ref().map(Issuer::id).unwrap_or_default();
        Profile {
            cluster: node.cluster(),
            join: self.join,
            region: self.region.clone(),
            authority,
            nodes: own_nodes(node),
            requires_intents: node.layout().requires_intents(),
            minimum_level: Some(node.layout().minimum_level()).filter(|level| *level > INTENTS_LEVEL),
        }
    }

    /// The roster for other clusters.
    pub(crate) fn shared_roster(&self, node: &Node) -> Roster {
        let mut roster = self.roster().clone();
        roster.profiles.insert(self.place.member, self.profile(node));
        roster
    }

    /// Follows a rotation of the cluster's authority, which ends all invitations.
    pub(crate) fn follow_authority(&mut self, node: &Node) {
        if let Some(issuer) = Issuer::after(self.issuer.as_ref(), node) {
            self.issuer = Some(issuer);
            self.place.invitations.retain_mut(|issued| {
                issued.ended_ms.get_or_insert(node.wall_ms());
                issued.used_by.is_some()
            });
        }
    }
}

impl Place {
    pub(crate) fn new(member: Member, roster: Roster) -> Self {
        let (invitations, learned, seen) = Default::default();
        Self { member, roster, standing: Standing::Voting, is_leaving: false, invitations, learned, seen }
    }
}

pub(crate) fn own_nodes(node: &Node) -> Vec<RemoteNode> {
    let layout = node.layout();
    let nodes = layout.nodes().iter().filter(|(_, entry)| entry.role.state != NodeState::Lost);
    let described = nodes.take(LISTED_NODES_MAX).map(|(id, entry)| {
        let addresses = entry.addresses.clone();
        RemoteNode { id: *id, peer: addresses.peer, http: addresses.http, redis: addresses.redis }
    });
    described.collect()
}

fn no_authority() -> Error {
    let message =
        "the cluster has no authority yet; nothing was changed: upgrade all its nodes, and try again";
    Error::new(ErrorKind::Unavailable, message)
}
