//! The members in this node's layout: the connections to them, and the search for newer members and moved ones.

use std::sync::Arc;

use slipring_model::{NodeId, planted};
use slipring_ring::{Layout, NodeEntry, NodeState};
use slipring_tasks::join_all;
use slipring_wire::{Hello, Members, WhichMembers};

use crate::authority::Standing;
use crate::newer_members::{PATIENCE, RETRY_DELAY};
use crate::peering::Peering;
use crate::start_proof;

impl Peering {
    /// The standing of a peer, according to its start and this node's layout.
    #[must_use]
    pub fn standing(&self, peer: NodeId) -> Standing {
        if self.starts.refuses(peer) {
            return Standing::Outdated;
        }
        let layout = self.layout.borrow();
        let Some(layout) = layout.as_ref().filter(|_| peer != self.own.id) else {
            return Standing::NotAMember;
        };
        match layout.nodes().get(&peer).map(|entry| entry.role.state) {
            Some(NodeState::Active | NodeState::Drained | NodeState::Leaving) => Standing::Member,
            Some(NodeState::Lost) => Standing::Lost,
            None if self.newer_members.has(peer, layout.epoch()) => Standing::Newer,
            None if self.newer_members.is_named(peer) => Standing::Named,
            // Planted bug: a peer with a valid certificate counts as a member although the layout does not list its id.
            None if planted("TrustUnlisted") => Standing::Member,
            None => Standing::NotAMember,
        }
    }

    /// The layout that lists the members. `None` until this node is a member.
    #[must_use]
    pub fn layout(&self) -> Option<Arc<Layout>> {
        self.layout.borrow().clone()
    }

    /// Uses a new layout from now on: connects to its members and refuses their older starts.
    pub fn adopt(self: &Arc<Self>, layout: &Arc<Layout>) {
        self.layout.send_replace(Some(Arc::clone(layout)));
        self.own.trust.follow(layout);
        self.newer_members.adopted(layout);
        self.review_claims(layout);
        self.review_starts(layout);
        self.meet_members(layout);
    }

    /// Connects to the members of a layout, and to newer members that other members have reported.
    pub(crate) fn meet_members(&self, layout: &Layout) {
        let mut peers = self.newer_members.newer_than(layout.epoch());
        peers.extend(layout.nodes().iter().map(|(node, entry)| (*node, self.moved_to(*node, entry))));
        self.connect_with(peers);
    }

    /// Records the connection of a peer that has proven its id. Returns whether the peer may be a member.
    pub fn connected(self: &Arc<Self>, peer: &Hello) -> bool {
        let layout = self.layout();
        self.starts.peer_connected(peer, layout.as_deref());
        if let Some(layout) = &layout {
            self.review_starts(layout);
            if self.starts.refuses(peer.node) {
                // The peer may believe that it is alone and never send a request, so it gets the proof at once.
                start_proof::show(self, peer.node, layout);
            } else {
                self.found_at(peer.node, &peer.peer_address, layout);
            }
        }
        let is_known = self.standing(peer.node) != Standing::NotAMember;
        if is_known {
            self.gossip.peer_connected(peer.node);
            self.begin_rooms(peer.node);
        }
        is_known
    }

    /// Records that a node has proven its id at an address. If it is a member that has moved, this node connects to the
    /// new address from now on.
    pub fn found_at(&self, node: NodeId, address: &str, layout: &Layout) {
        if self.moved_members.note(node, address, layout) {
            tracing::info!(peer = %node.short(), address, "a member has moved to another address");
            self.meet_members(layout);
        }
    }

    /// The address of a member, from the layout or from the member itself. `None` if the node is not in the layout.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        let layout = self.layout()?;
        layout.nodes().get(&node).map(|entry| self.moved_to(node, entry))
    }

    /// The address at which a member was last found.
    #[must_use]
    pub fn moved_to(&self, node: NodeId, entry: &NodeEntry) -> String {
        self.moved_members.of(node, &entry.addresses.peer)
    }

    /// Whether a peer is a member at the address that the layout has for it.
    #[must_use]
    pub fn is_member_in_place(&self, node: NodeId) -> bool {
        let is_in_place = |entry: &NodeEntry| self.moved_to(node, entry) == entry.addresses.peer;
        self.standing(node) == Standing::Member
            && self.layout().is_some_and(|layout| layout.nodes().get(&node).is_some_and(is_in_place))
    }

    /// The address of a member for Redis Cluster clients; empty if it is unknown.
    #[must_use]
    pub fn redis_cluster_address(&self, node: NodeId) -> String {
        if node == self.own.id {
            return self.own.addresses.redis_cluster.clone();
        }
        let layout = self.layout();
        self.starts.redis_cluster_address(node, layout.as_ref().and_then(|layout| layout.nodes().get(&node)))
    }

    /// Compares the starts of peers with a layout. Sends each newly refused peer the proof of its latest start.
    fn review_starts(self: &Arc<Self>, layout: &Layout) {
        for peer in self.starts.review(layout) {
            start_proof::show(self, peer, layout);
        }
    }

    /// Sends a peer with an older start the proof of its latest start.
    pub fn show_start(self: &Arc<Self>, peer: NodeId) {
        if let Some(layout) = self.layout() {
            start_proof::show(self, peer, &layout);
        }
    }

    /// Asks the members for newer members. A stranger has sent a request, so this node's layout may be out of date.
    pub fn look_for_newer_members(self: &Arc<Self>) {
        let Some(layout) = self.layout().filter(|_| self.newer_members.begin()) else { return };
        let peering = Arc::clone(self);
        self.tasks.spawn("newer members", async move {
            let others = layout.nodes().iter().filter(|(node, entry)| {
                **node != peering.own.id
                    && entry.role.state != NodeState::Lost
                    && peering.is_reachable(**node)
            });
            let asked = others.map(|(node, _)| peering.ask(*node, WhichMembers, PATIENCE));
            for told in join_all(asked).await.into_iter().flatten() {
                peering.newer_members.note(told);
            }
            if let Some(layout) = peering.layout()
                && !peering.newer_members.newer_than(layout.epoch()).is_empty()
            {
                tracing::info!(epoch = layout.epoch(), "other members know of a newer layout");
                peering.meet_members(&layout);
            }
            tokio::time::sleep(RETRY_DELAY).await;
            peering.newer_members.end();
        });
    }

    /// Warns the operator once that a stranger belongs to a recovered layout group.
    pub fn warn_of_recovered(&self, stranger: NodeId) {
        if self.newer_members.begin_warning() {
            tracing::warn!(
                node = %stranger,
                "a node outside of this node's layout reports that the layout group was recovered; if you \
                 ran `slipring recover` for it, start this node with --follow and its full id"
            );
        }
    }

    /// The members that are not lost, as the answer to a peer.
    #[must_use]
    pub fn members(&self) -> Option<Members> {
        let layout = self.layout()?;
        let members = layout.nodes().iter().filter(|(_, entry)| entry.role.state != NodeState::Lost);
        let nodes = members.map(|(node, entry)| (*node, self.moved_to(*node, entry))).collect();
        Some(Members { epoch: layout.epoch(), nodes })
    }

    /// Whether the layout lists a node as lost, or no longer lists it.
    #[must_use]
    pub fn is_given_up(&self, node: NodeId) -> bool {
        self.layout().is_some_and(|layout| {
            layout.nodes().get(&node).is_none_or(|entry| entry.role.state == NodeState::Lost)
        })
    }
}
