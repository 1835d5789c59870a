//! Replacement: gives up a node that is gone for too long, as an operator would. Off unless `replace_after_ms` is set.
//!
//! The leader of the layout group decides. It uses only its own observations from the time when it led and its process
//! was not paused. It gives up one node at a time, and only if that harms nothing except the node itself. If two nodes
//! are gone at the same time, the cause may be outside of the nodes, so an operator should investigate.

use std::time::Duration;

use slipring_consensus::PROPOSAL_PATIENCE;
use slipring_model::copies::ON_ALL_NODES;
use slipring_model::{Moment, NodeId};
use slipring_peering::{MemberState, MemberStatus};
use slipring_requests::LocalNode;
use slipring_ring::{Change, Command, Layout, NodeChange, NodeState, objection};
use slipring_tasks::{block_in_place, coarse_sleep};

/// The interval between two checks by the leader.
const INTERVAL: Duration = Duration::from_millis(500);

/// If the leader checks this late, its process was paused. It knows nothing of the time between the checks.
const LATE: Duration = Duration::from_secs(2);

/// The node that is gone, and since when. The time counts only while the leader was not paused.
#[derive(Clone, Copy, Debug, Default)]
struct Watch {
    gone: Option<(NodeId, Moment)>,
    looked: Option<Moment>,
}

impl Watch {
    /// Records an observation at `now`. `gone` is the node that is gone, if it is the only one. Returns that node and
    /// how long it has been gone.
    fn observe(&mut self, gone: Option<NodeId>, now: Moment) -> Option<(NodeId, Duration)> {
        let was_awake = self.looked.is_some_and(|looked| now.since(looked) < LATE);
        self.looked = Some(now);
        let before = self.gone.filter(|(node, _)| was_awake && gone == Some(*node));
        self.gone = gone.map(|node| (node, before.map_or(now, |(_, since)| since)));
        self.gone.map(|(node, since)| (node, now.since(since)))
    }
}

/// While this node leads, gives up a node that is gone for longer than `after`.
pub(crate) async fn run(local: LocalNode, after: Duration) {
    let mut watch = Watch::default();
    loop {
        coarse_sleep(INTERVAL).await;
        let (group, peering, view) = (local.routing.group(), &local.peering, local.view());
        if !group.is_leader() || !peering.may_serve() {
            watch = Watch::default();
            continue;
        }
        let now = local.now();
        // Gossip alone gives up no node that is connected, because its datagrams prove no ids.
        let gone = gone_alone(&view.layout, local.me, |node| peering.gossip.member(node, now))
            .filter(|node| !peering.is_reachable(*node));
        let overdue = watch.observe(gone, now).filter(|(_, gone_for)| *gone_for >= after);
        let Some((node, _)) = overdue else { continue };
        let changes = vec![Change { node, change: NodeChange::State(NodeState::Lost) }];
        match block_in_place(|| objection(&view.layout, &changes.clone().into(), |node| peering.is_up(node)))
        {
            Ok(None) => {}
            Ok(Some(why)) => {
                tracing::warn!(node = %node.short(), why, "a node is gone for too long and not given up");
                watch = Watch::default();
                continue;
            }
            Err(error) => {
                tracing::warn!(node = %node.short(), %error, "a node is gone for too long and cannot be given up");
                watch = Watch::default();
                continue;
            }
        }
        tracing::warn!(node = %node.short(), ?after, "a node is gone for too long and given up");
        // The proposal goes to no other leader, because another leader has made other observations.
        let command = Command::Change { changes, expected_epoch: Some(view.epoch()) };
        if let Err(error) = group.propose_leading(command, PROPOSAL_PATIENCE).await {
            tracing::warn!(%error, "a node could not be given up yet");
        }
    }
}

/// Returns the only node that is gone. All other nodes must be alive and able to hold its share, and no data may move.
fn gone_alone(layout: &Layout, me: NodeId, seen: impl Fn(NodeId) -> Option<MemberStatus>) -> Option<NodeId> {
    let others = layout.nodes().keys().filter(|node| **node != me);
    let mut absent = others.filter_map(|node| {
        let state = seen(*node).map(|status| status.state);
        (state != Some(MemberState::Alive)).then_some((*node, state))
    });
    let ((node, Some(MemberState::Down | MemberState::Left)), None) = (absent.next()?, absent.next()) else {
        return None;
    };
    let takes_part = |(other, entry): &(&NodeId, &slipring_ring::NodeEntry)| {
        **other != node && entry.role.share() > 0 && entry.role.state.stays()
    };
    let left = layout.nodes().iter().filter(takes_part).count();
    // A bucket on all nodes needs no replacement.
    let numbers = layout.buckets().values().map(|bucket| bucket.policy.replicas);
    let wanted = numbers.filter(|copies| *copies != ON_ALL_NODES).map(usize::from).max();
    let is_settled = !layout.is_moving() && layout.nodes().values().all(|entry| entry.role.state.stays());
    (is_settled && wanted.is_none_or(|wanted| left >= wanted)).then_some(node)
}

#[cfg(test)]
mod tests {
    use slipring_samples::{entry, layout, node};

    use super::*;

    /// The listed nodes are in `state`, and all others are alive.
    fn seen(state: MemberState, nodes: &[u8]) -> impl Fn(NodeId) -> Option<MemberStatus> {
        let nodes: Vec<NodeId> = nodes.iter().map(|number| node(*number)).collect();
        move |node| {
            let state = if nodes.contains(&node) { state } else { MemberState::Alive };
            Some(MemberStatus { state, for_ms: 1, start: 1, layout_epoch: 1 })
        }
    }

    #[test]
    fn single_gone_node_is_found_while_all_others_are_alive() {
        use MemberState::{Down, Left, Suspected, Unheard};
        let gone = |state, nodes: &[u8]| gone_alone(&layout(4), node(1), seen(state, nodes));
        assert_eq!((gone(Down, &[3]), gone(Left, &[3])), (Some(node(3)), Some(node(3))));
        assert_eq!(gone(Down, &[]), None, "no node is gone");
        assert_eq!(gone(Down, &[2, 3]), None, "two are gone");
        assert_eq!((gone(Suspected, &[3]), gone(Unheard, &[3])), (None, None), "it may be there");
        let one_down_one_in_doubt = |member: NodeId| {
            let state = if member == node(2) { Suspected } else { Down };
            seen(state, &[2, 3])(member)
        };
        assert_eq!(gone_alone(&layout(4), node(1), one_down_one_in_doubt), None);
        assert_eq!(gone_alone(&layout(4), node(1), |_| None), None, "nothing is known");
    }

    #[test]
    fn gone_node_is_kept_if_others_lack_room_or_data_moves() {
        let down = || seen(MemberState::Down, &[3]);
        assert_eq!(gone_alone(&layout(3), node(1), down()), None, "two for three copies");
        let mut layout = layout(4);
        layout.apply(90, &Command::AddNode { node: node(5), entry: entry(5) }).expect("added");
        assert!(layout.is_moving());
        assert_eq!(gone_alone(&layout, node(1), down()), None);
    }

    #[test]
    fn time_counts_only_while_the_leader_was_not_paused() {
        let at = |ms: u64| Moment::default().after(Duration::from_millis(ms));
        let mut watch = Watch::default();
        let three = Some(node(3));
        assert_eq!(watch.observe(three, at(0)), Some((node(3), Duration::ZERO)));
        assert_eq!(watch.observe(three, at(500)), Some((node(3), Duration::from_millis(500))));
        assert_eq!(
            watch.observe(three, at(90_000)),
            Some((node(3), Duration::ZERO)),
            "the leader was paused"
        );
        assert_eq!(watch.observe(Some(node(2)), at(90_500)), Some((node(2), Duration::ZERO)), "another one");
        assert_eq!(watch.observe(None, at(91_000)), None);
        assert_eq!(watch.observe(Some(node(2)), at(91_500)), Some((node(2), Duration::ZERO)), "it was back");
    }
}
