//! Whether clients should be sent to a member, according to the connection to the member and to gossip.
//!
//! Invariant: a member that this node is connected to is present, even if gossip doubts it.

use slipring_model::NodeId;

use crate::gossip::MemberState;
use crate::peering::Peering;

/// Whether clients should be sent to a member. It changes neither placement nor quorums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The member is connected, or gossip does not doubt it.
    Present,
    /// The member is not connected and did not answer a probe. It still has time to refute the suspicion.
    Suspected,
    /// The member is not connected, and it is down or has announced that it stops.
    Absent,
}

impl Presence {
    /// Without gossip (`None`), the connection alone decides.
    fn of(is_connected: bool, state: Option<MemberState>) -> Self {
        match state {
            _ if is_connected => Self::Present,
            Some(MemberState::Alive | MemberState::Unheard) => Self::Present,
            Some(MemberState::Suspected) | None => Self::Suspected,
            Some(MemberState::Down | MemberState::Left) => Self::Absent,
        }
    }
}

impl Peering {
    /// Whether clients should be sent to a member. This node is always present.
    #[must_use]
    pub fn presence(&self, node: NodeId) -> Presence {
        Presence::of(self.is_reachable(node), self.gossip.member(node, self.now()).map(|seen| seen.state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATES: [Option<MemberState>; 6] = [
        None,
        Some(MemberState::Unheard),
        Some(MemberState::Alive),
        Some(MemberState::Suspected),
        Some(MemberState::Down),
        Some(MemberState::Left),
    ];

    #[test]
    fn connected_members_are_present_in_every_state() {
        assert_eq!(STATES.map(|state| Presence::of(true, state)), [Presence::Present; 6]);
    }

    #[test]
    fn unconnected_members_follow_gossip() {
        use Presence::{Absent, Present, Suspected};
        let expected = [Suspected, Present, Present, Suspected, Absent, Absent];
        assert_eq!(STATES.map(|state| Presence::of(false, state)), expected);
    }
}
