//! Keeps a node from serving in a cluster with three releases.
//!
//! A node writes whatever its oldest protocol version can express. A member without that version cannot connect to it, but a member
//! of the release between them would pass the records on. Without such a relay, the old member is only a node that is down. So a
//! stopped cluster may skip releases, even if one of its members never returns.

use slipring_model::{NodeId, Versions};
use slipring_requests::LocalNode;
use slipring_ring::{Layout, NodeState};

/// Returns once no member can pass this node's records to a release that cannot read them.
pub(crate) async fn wait_until_safe(local: &LocalNode) {
    let mut reported = None;
    let is_safe = |_: &u64| {
        let view = local.routing.load();
        let Some(outdated) = outdated_behind_relay(local.peering.own.versions, &view.layout) else {
            return true;
        };
        if reported.replace(outdated) != Some(outdated) {
            tracing::error!(
                member = %outdated.short(),
                "this node answers no client, because a member is more than one release behind it, and others run a release \
                 between the two: upgrade that member, or remove it if it is gone"
            );
        }
        false
    };
    let _has_stopped = local.routing.epochs().wait_for(is_safe).await.is_err();
}

/// A member that is too old for this node, and shares a version with one of this node's peers.
pub(crate) fn outdated_behind_relay(own: Versions, layout: &Layout) -> Option<NodeId> {
    // A lost member leaves only after its share is rebuilt, which may need this node.
    let members = layout.nodes().iter().filter(|(_, entry)| entry.role.state != NodeState::Lost);
    let members: Vec<_> = members.map(|(node, entry)| (*node, entry.versions)).collect();
    let has_relay = |outdated: Versions| {
        members.iter().any(|(_, relay)| relay.agree(own).is_some() && relay.agree(outdated).is_some())
    };
    let found = members.iter().find(|(_, versions)| versions.newest < own.oldest && has_relay(*versions));
    found.map(|(node, _)| *node)
}
