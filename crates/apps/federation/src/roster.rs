//! The clusters of a federation in one epoch, and the way to reach and recognize each.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{AuthorityId, ClusterId, NodeId};
use slipring_names::acceptor::RESERVED;
use slipring_names::{Member, Members};
use slipring_ring::INTENTS_LEVEL;

use crate::limits::LISTED_NODES_MAX;
use slipring_node::REGION_BYTES_MAX;

/// The most bytes of an address: a host name and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// The clusters of a federation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(crate) federation: u64,
    pub(crate) members: Members,
    /// No cluster has had this number or a higher one.
    pub(crate) next_member: Member,
    /// The entry of the cluster that keeps this roster may be missing or old.
    pub(crate) profiles: BTreeMap<Member, Profile>,
}

/// The description that a cluster gives of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) cluster: ClusterId,
    /// The random id of the attempt with which it joined.
    pub(crate) join: u64,
    pub(crate) region: String,
    /// Its latest known authority. No earlier one counts.
    pub(crate) authority: AuthorityId,
    pub(crate) nodes: Vec<RemoteNode>,
    /// Whether all its nodes can read cells that merge by intent, now and in the future.
    #[serde(default)]
    pub(crate) requires_intents: bool,
    /// The oldest protocol version that its nodes may have, if that is later than the one with intents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) minimum_level: Option<u8>,
}

/// A node of a cluster of the federation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RemoteNode {
    /// Its id.
    pub id: NodeId,
    /// Its address for peers and for other clusters.
    pub peer: String,
    /// Its address for HTTP and gRPC clients. Empty if it has none.
    pub http: String,
    /// Its address for Redis clients. Empty if it has none.
    pub redis: String,
}

impl Roster {
    /// A federation of one cluster.
    pub(crate) fn alone(federation: u64, epoch: u64) -> Self {
        let members = Members::alone(Member(1), epoch);
        Self { federation, members, next_member: Member(2), profiles: BTreeMap::new() }
    }

    /// The name under which the members decide the next roster.
    pub(crate) fn next_name(&self) -> Bytes {
        self.reserved_name(&(self.members.epoch() + 1).to_string())
    }

    /// A name that the members decide among themselves. Clients can neither take nor list it.
    pub(crate) fn reserved_name(&self, subject: &str) -> Bytes {
        let name = format!("roster/{:016x}/{subject}", self.federation);
        [RESERVED, name.as_bytes()].concat().into()
    }

    /// The clusters of a region, without those that are leaving.
    pub(crate) fn of_region(&self, region: &str) -> impl Iterator<Item = &Profile> {
        let staying = self.members.next().iter().filter_map(|member| self.profiles.get(member));
        staying.filter(move |profile| profile.region == region)
    }

    pub(crate) fn has(&self, member: Member) -> bool {
        self.members.all().any(|known| known == member)
    }

    /// The joint roster without some members and with a newcomer. `None` if a change is under way, or if no member would be left.
    pub(crate) fn changing(&self, without: &BTreeSet<Member>, newcomer: Option<&Profile>) -> Option<Self> {
        let (mut next, mut joint) = (self.members.current() - without, self.clone());
        if let Some(profile) = newcomer {
            next.insert(self.next_member);
            joint.profiles.insert(self.next_member, profile.clone());
            joint.next_member.0 += 1;
        }
        joint.members = self.members.changing_to(next)?;
        Some(joint)
    }

    /// Follows a roster, if it is a later one of this federation.
    pub(crate) fn adopt(&mut self, mut later: Self) {
        if later.federation != self.federation || later.members.epoch() <= self.members.epoch() {
            return;
        }
        // Only a cluster itself changes its profile, so a third one cannot bring a former authority back.
        later.profiles.append(&mut self.profiles);
        let members: BTreeSet<Member> = later.members.all().collect();
        later.profiles.retain(|member, _| members.contains(member));
        *self = later;
    }
}

impl Profile {
    /// Whether all its nodes support a protocol version, now and in the future.
    pub(crate) fn requires(&self, level: u8) -> bool {
        level <= self.minimum_level.unwrap_or(if self.requires_intents { INTENTS_LEVEL } else { 0 })
    }

    /// The region, or else the beginning of the id.
    pub(crate) fn title(&self) -> String {
        if self.region.is_empty() { self.cluster.short() } else { self.region.clone() }
    }

    /// Whether the profile is small, and safe to print.
    pub(crate) fn is_valid(&self) -> bool {
        let is_address = |text: &String| {
            text.len() <= ADDRESS_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic())
        };
        (self.region.is_empty() || check_region(&self.region).is_ok())
            && self.nodes.len() <= LISTED_NODES_MAX
            && self.nodes.iter().all(|node| [&node.peer, &node.http, &node.redis].into_iter().all(is_address))
    }
}

/// Checks the name of a region.
///
/// # Errors
/// A sentence with the rule.
pub fn check_region(region: &str) -> Result<(), String> {
    let is_valid = (1..=REGION_BYTES_MAX).contains(&region.len()) && !region.chars().any(char::is_control);
    let rule =
        || format!("a region has 1 to {REGION_BYTES_MAX} bytes and no control character, such as eu-west");
    if is_valid { Ok(()) } else { Err(rule()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(number: u8) -> Profile {
        let (cluster, authority) = (ClusterId([number; 16]), AuthorityId([number; 32]));
        Profile {
            cluster,
            join: 0,
            region: String::new(),
            authority,
            nodes: Vec::new(),
            requires_intents: true,
            minimum_level: None,
        }
    }

    #[test]
    fn later_roster_keeps_the_known_authorities() {
        let mut own = Roster::alone(7, 0).changing(&BTreeSet::new(), Some(&profile(2))).expect("a change");
        assert_eq!(own.changing(&BTreeSet::new(), Some(&profile(3))), None, "one change at a time");
        let members = own.members.after_sweep(own.members.current()).expect("all are swept");
        let later = Roster { members, ..own.clone() };
        own.profiles.insert(Member(2), profile(9));
        own.adopt(Roster { federation: 8, ..later.clone() });
        assert_eq!(own.members.epoch(), 1, "another federation");
        own.adopt(later);
        assert_eq!((own.members.epoch(), own.profiles.get(&Member(2))), (2, Some(&profile(9))));
    }

    #[test]
    fn profile_with_control_characters_is_invalid() {
        assert!(Profile { region: "São Paulo".to_owned(), ..profile(1) }.is_valid());
        assert!(!Profile { region: "a\u{1b}[2J".to_owned(), ..profile(1) }.is_valid());
    }
}
