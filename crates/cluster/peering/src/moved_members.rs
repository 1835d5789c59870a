//! Members that have moved: each has proven its id at a new address, but the layout still lists the old one.
//!
//! Invariant: a new address is valid only while the layout lists the same old address.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slipring_discovery::StaticSeeds;
use slipring_model::NodeId;
use slipring_ring::{Layout, NodeState};
use tokio::sync::Notify;

/// New addresses of members.
#[derive(Default)]
pub(crate) struct MovedMembers {
    moved: Mutex<BTreeMap<NodeId, Moved>>,
    /// Notified when an address is noted.
    pub(crate) changed: Notify,
}

struct Moved {
    address: String,
    /// The address that the layout listed at that time.
    listed: String,
}

impl MovedMembers {
    /// Records that a node has proven its id at an address. Returns whether this changes the known address of a member.
    pub(crate) fn note(&self, node: NodeId, address: &str, layout: &Layout) -> bool {
        let member = layout.nodes().get(&node).filter(|entry| entry.role.state != NodeState::Lost);
        let Some(listed) = member.map(|entry| &entry.addresses.peer) else { return false };
        if StaticSeeds::new([address.to_owned()]).is_err() || self.of(node, listed) == address {
            return false;
        }
        let mut moved = self.moved.lock();
        moved.retain(|node, _| layout.nodes().contains_key(node));
        match address == listed {
            true => drop(moved.remove(&node)),
            false => {
                drop(moved.insert(node, Moved { address: address.to_owned(), listed: listed.clone() }));
            }
        }
        drop(moved);
        self.changed.notify_one();
        true
    }

    /// The current address of a member that the layout lists at `listed`.
    pub(crate) fn of(&self, node: NodeId, listed: &str) -> String {
        let moved = self.moved.lock();
        let moved = moved.get(&node).filter(|moved| moved.listed == listed);
        moved.map_or(listed, |moved| moved.address.as_str()).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::ClusterId;
    use slipring_ring::{Addresses, NodeEntry};
    use slipring_samples::{entry, give_state, layout as layout_of, node};

    use super::*;

    fn layout(address: &str) -> Layout {
        let addresses = Addresses { peer: address.to_owned(), ..Addresses::default() };
        Layout::found(ClusterId::default(), 4, (node(1), NodeEntry { addresses, ..entry(1) }))
    }

    #[test]
    fn address_counts_until_the_layout_has_another() {
        let (moved, before) = (MovedMembers::default(), layout("a:1"));
        assert!(moved.note(node(1), "b:2", &before), "it has moved");
        assert!(!moved.note(node(1), "b:2", &before), "that is known");
        assert_eq!(moved.of(node(1), "a:1"), "b:2");
        assert_eq!(moved.of(node(1), "c:3"), "c:3", "the layout has a newer address");
        assert!(moved.note(node(1), "a:1", &before), "it is back");
        assert_eq!(moved.of(node(1), "a:1"), "a:1");
    }

    #[test]
    fn strangers_lost_members_and_bad_addresses_are_not_noted() {
        let (moved, mut layout) = (MovedMembers::default(), layout_of(3));
        assert!(!moved.note(node(4), "b:2", &layout), "it is no member");
        for bad in ["", "b", "b:0"] {
            assert!(!moved.note(node(3), bad, &layout), "{bad}");
        }
        assert!(moved.note(node(3), "b:2", &layout), "it has moved");
        give_state(&mut layout, 3, NodeState::Lost);
        assert!(!moved.note(node(3), "c:3", &layout), "it was given up");
    }
}
