//! Members that this node's own layout does not have yet.
//!
//! A node that was away may return to a cluster with a leader that joined during its absence. It accepts no message of
//! the layout group from a stranger. So it asks the members that it knows, and believes them about any layout that is
//! newer than its own. This gives a member no new authority, because any member may bring a newer layout.
//!
//! If all known members are lost for good, the operator names a node that may bring the layout.
//!
//! Invariant: this node asks only members in its own layout, at most once in [`RETRY_DELAY`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{NodeId, limits};
use slipring_ring::Layout;
use slipring_wire::Members;

/// The pause after a round of questions.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(300);
/// The time limit for an answer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

/// The members of the newest layout that any member has reported.
#[derive(Default)]
pub(crate) struct NewerMembers {
    told: Mutex<Told>,
    /// The node that the operator named, until a layout of this node contains it.
    named: Mutex<Option<NodeId>>,
    is_asking: AtomicBool,
    has_warned: AtomicBool,
}

#[derive(Default)]
struct Told {
    epoch: u64,
    nodes: BTreeMap<NodeId, String>,
}

impl NewerMembers {
    /// Starts without newer members. `named` is the node that the operator named, if any.
    pub(crate) fn new(named: Option<NodeId>) -> Self {
        Self { named: Mutex::new(named), ..Self::default() }
    }

    /// Whether the operator named this node and no layout of this node has contained it yet.
    pub(crate) fn is_named(&self, node: NodeId) -> bool {
        *self.named.lock() == Some(node)
    }

    /// Forgets the named node once a layout contains it. If the node is removed later, it is a stranger.
    pub(crate) fn adopted(&self, layout: &Layout) {
        self.named.lock().take_if(|named| layout.nodes().contains_key(named));
    }

    /// Whether a node is a member in a layout newer than `epoch`.
    pub(crate) fn has(&self, node: NodeId, epoch: u64) -> bool {
        let told = self.told.lock();
        told.epoch > epoch && told.nodes.contains_key(&node)
    }

    /// The members of a layout newer than `epoch`, and their addresses.
    pub(crate) fn newer_than(&self, epoch: u64) -> BTreeMap<NodeId, String> {
        let told = self.told.lock();
        if told.epoch > epoch { told.nodes.clone() } else { BTreeMap::new() }
    }

    /// Begins a round of questions. Returns `false` during the last round and the pause after it.
    pub(crate) fn begin(&self) -> bool {
        !self.is_asking.swap(true, Ordering::AcqRel)
    }

    /// Ends a round and the pause after it.
    pub(crate) fn end(&self) {
        self.is_asking.store(false, Ordering::Release);
    }

    /// Whether to warn the operator of a recovered group now. `true` only on the first call.
    pub(crate) fn begin_warning(&self) -> bool {
        !self.has_warned.swap(true, Ordering::Relaxed)
    }

    /// Records the members that a member has reported.
    pub(crate) fn note(&self, Members { epoch, nodes }: Members) {
        let mut told = self.told.lock();
        if epoch > told.epoch {
            *told = Told { epoch, nodes: nodes.into_iter().take(limits::NODES_MAX).collect() };
        }
    }
}

#[cfg(test)]
mod tests {
    use slipring_samples::{layout, node};

    use super::*;

    #[test]
    fn members_are_recorded_from_newer_layouts_only() {
        let (members, node, other) = (NewerMembers::default(), NodeId([1; 32]), NodeId([2; 32]));
        assert!(!members.has(node, 0));
        members.note(Members { epoch: 7, nodes: vec![(node, "host:1".to_owned())] });
        assert!(members.has(node, 6) && !members.has(node, 7) && !members.has(other, 6));
        members.note(Members { epoch: 6, nodes: vec![(other, "host:2".to_owned())] });
        assert!(!members.has(other, 5), "a newer one was reported before");
        assert_eq!(members.newer_than(6).len(), 1);
        assert!(members.newer_than(7).is_empty());
    }

    #[test]
    fn named_node_is_forgotten_once_a_layout_has_it() {
        let members = NewerMembers::new(Some(node(3)));
        assert!(members.is_named(node(3)) && !members.is_named(node(2)));
        members.adopted(&layout(2));
        assert!(members.is_named(node(3)), "the layout does not have it yet");
        members.adopted(&layout(3));
        assert!(!members.is_named(node(3)), "the layout decides, also after the node is removed");
    }
}
