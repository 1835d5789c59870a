//! The voters of the layout group: members that answer, spread over the zones.
//!
//! Invariant: the voters change only to a set in which members that answer are a majority.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::{NodeId, limits, planted};

use super::{Health, Liveness, Observed};
use crate::layout::{Layout, NodeState};

/// The claim of a member to a vote, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// It answers, or it votes and has been silent only for a moment.
    Sound,
    /// It would not displace a sound voter, because the vote would soon have to move again.
    Flapping,
    Leaving,
    /// It keeps its vote while no other member can take it.
    Away,
}

#[derive(Clone, Copy)]
struct Candidate<'l> {
    node: NodeId,
    claim: Claim,
    zone: &'l str,
    lacks_data: bool,
    raft_id: u64,
}

impl Layout {
    /// The nodes that should vote in the layout group while all members answer: one of two nodes, three of three or four, five of
    /// more. The cluster moves the vote of a member that is away to another member.
    ///
    /// Voters spread over the zones. Within a zone, members with data come first, and of those the earliest. A leaving node votes
    /// only if there are too few others; a lost node never votes.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let up = |node: &NodeId| (*node, Health { liveness: Liveness::Up, ..Health::default() });
        choose(self, &Observed { members: self.nodes().keys().map(up).collect(), ..Observed::default() })
    }
}

pub(super) fn choose(layout: &Layout, observed: &Observed) -> BTreeSet<NodeId> {
    let ranked = rank(candidates(layout, observed));
    let count =
        |claims: &[Claim]| ranked.iter().filter(|candidate| claims.contains(&candidate.claim)).count();
    let members = layout.nodes().values().filter(|entry| entry.role.state != NodeState::Lost).count();
    let mut wanted = match count(&[Claim::Sound, Claim::Leaving]) {
        _ if members <= 2 => 1,
        limits::LAYOUT_VOTERS_MAX.. => limits::LAYOUT_VOTERS_MAX,
        // Five voters of which one is away tolerate a further failure, as three would.
        4 if observed.voters.len() >= limits::LAYOUT_VOTERS_MAX => limits::LAYOUT_VOTERS_MAX,
        _ => 3,
    };
    let staying = count(&[Claim::Sound, Claim::Flapping]);
    while wanted > 1 && (wanted > ranked.len() || wanted / 2 >= staying) {
        wanted -= 2;
    }
    let chosen = ranked.iter().take(wanted).map(|candidate| candidate.node).collect();
    // A silent voter may be dead, so no change may depend on it.
    let can_decide = staying > 0 && keeps_majority(&chosen, |node| observed.answers(node));
    if can_decide || observed.voters.is_empty() { chosen } else { observed.voters.clone() }
}

fn candidates<'l>(layout: &'l Layout, observed: &Observed) -> Vec<Candidate<'l>> {
    let mut candidates = Vec::new();
    for (node, entry) in layout.nodes() {
        let votes = observed.voters.contains(node);
        // Planted bug: members that are away keep their votes.
        let liveness = if planted("VotesStayWithTheDead") { Liveness::Up } else { observed.liveness(*node) };
        let claim = match liveness {
            _ if entry.role.state == NodeState::Lost => continue,
            Liveness::Silent | Liveness::Away | Liveness::Overdue if !votes => continue,
            Liveness::Away | Liveness::Overdue => Claim::Away,
            _ if !entry.role.state.stays() => Claim::Leaving,
            Liveness::Flapping if !votes => Claim::Flapping,
            Liveness::Up | Liveness::Flapping | Liveness::Silent => Claim::Sound,
        };
        let lacks_data = entry.role.share() == 0;
        candidates.push(Candidate {
            node: *node,
            claim,
            zone: &entry.role.zone,
            lacks_data,
            raft_id: entry.raft_id,
        });
    }
    candidates
}

/// Zones take turns. That comes before data, so that a spare in a third zone can break a tie between two others.
fn rank(mut candidates: Vec<Candidate<'_>>) -> Vec<Candidate<'_>> {
    candidates.sort_by_key(|candidate| (candidate.claim, candidate.lacks_data, candidate.raft_id));
    let mut taken_of_zone: BTreeMap<&str, usize> = BTreeMap::new();
    let mut turns = Vec::new();
    for candidate in candidates {
        let taken = taken_of_zone.entry(candidate.zone).or_default();
        turns.push((*taken, candidate));
        *taken += 1;
    }
    turns.sort_by_key(|(turn, candidate)| (candidate.claim, *turn, candidate.lacks_data, candidate.raft_id));
    turns.into_iter().map(|(_, candidate)| candidate).collect()
}

/// Whether the voters that answer and remain are a majority. A node stops once it is no member, and the others could then never
/// agree on anything again.
pub fn keeps_majority(voters: &BTreeSet<NodeId>, remains: impl Fn(NodeId) -> bool) -> bool {
    voters.iter().filter(|voter| remains(**voter)).count() > voters.len() / 2
}
