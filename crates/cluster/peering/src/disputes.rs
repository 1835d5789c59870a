//! Disputes: reasons why this node must not serve although the cluster has agreed to its start.
//!
//! An operator can recover a layout group that lost its majority from a single node. No majority can confirm that, so a
//! node that was left behind learns it from single members. A single member may also be wrong. While a member makes
//! such a claim, this node serves no copy and reports the reason. Other nodes serve its clients. Only a layout of its
//! own group ends the claim.
//!
//! A node that has founded a cluster also stops serving if an older cluster looks for a member at its address, and so does a
//! node whose id a copy of its directory has taken.
//!
//! Invariant: a claim ends no node. It counts until the group gives the claiming member up, or this node starts again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use slipring_model::NodeId;
use slipring_ring::{Layout, NodeState};

/// The reason that a removed node reports.
pub const NO_MEMBER: &str = "this node is no member of its cluster any more; to join as a new node, start it with another, empty data directory";

/// The reasons why this node must not serve.
#[derive(Default)]
pub struct Disputes {
    claims: Mutex<BTreeMap<NodeId, String>>,
    /// Another living cluster that expects a member at this node's address, or a copy of this node.
    rival: Mutex<Option<String>>,
    /// Whether there is a claim or a rival. Requests check only this.
    has_any: AtomicBool,
}

impl Disputes {
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    pub(crate) fn rival(&self) -> Option<String> {
        self.rival.lock().clone()
    }

    /// Records that another living cluster expects a member at this node's address, or that a copy has taken the place of this node.
    /// That counts until this node starts again.
    pub fn note_rival(&self, rival: String) {
        *self.rival.lock() = Some(rival);
        self.has_any.store(true, Ordering::Release);
    }

    /// Records the claim of a member. Returns whether it is the member's first.
    pub(crate) fn note_claim(&self, by: NodeId, reason: &str) -> bool {
        let mut claims = self.claims.lock();
        self.has_any.store(true, Ordering::Release);
        claims.insert(by, reason.to_owned()).is_none()
    }

    /// Drops the claims of nodes that are not members in a layout of this node's group. Returns whether that dropped
    /// the last claim.
    pub(crate) fn review(&self, layout: &Layout) -> bool {
        let mut claims = self.claims.lock();
        let had_any = !claims.is_empty();
        claims.retain(|node, _| {
            layout.nodes().get(node).is_some_and(|entry| entry.role.state != NodeState::Lost)
        });
        self.has_any.store(!claims.is_empty() || self.rival.lock().is_some(), Ordering::Release);
        had_any && claims.is_empty()
    }

    /// One of the claims, with the command that resolves it.
    pub fn first(&self) -> Option<String> {
        let claims = self.claims.lock();
        let (by, reason) = claims.first_key_value()?;
        Some(format!(
            "{reason}. Member {} reports this; if it is wrong, give that member up: \
             slipring remove --lost {by} --force",
            by.short()
        ))
    }
}

#[cfg(test)]
mod tests {
    use slipring_samples::{layout, node};

    use super::*;

    #[test]
    fn claim_counts_until_the_group_gives_its_member_up() {
        let disputes = Disputes::default();
        assert!(!disputes.has_any() && disputes.first().is_none());
        assert!(
            disputes.note_claim(node(3), "this node is no member")
                && !disputes.note_claim(node(3), "this node is no member")
        );
        assert!(!disputes.review(&layout(3)), "the member is there");
        let told = disputes.first().expect("a claim");
        let way_out = format!("slipring remove --lost {} --force", node(3));
        assert!(
            disputes.has_any() && told.starts_with("this node is no member. ") && told.ends_with(&way_out)
        );
        assert!(disputes.review(&layout(2)), "the group has given its member up");
        assert!(!disputes.has_any() && !disputes.review(&layout(2)));
    }
}
