//! The events of a cluster: the differences between two observations by one node. An observation sends no message.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use slipring_model::NodeId;
use slipring_node::{Node, Presence};
use slipring_ring::{Layout, NodeState};

#[derive(Clone, Serialize)]
pub(super) struct Event {
    /// The Unix time at which the node noticed the event.
    at_ms: u64,
    kind: EventKind,
    /// The name of the node or the bucket, if the event has one. A node without a name has its short id.
    subject: String,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum EventKind {
    NodeStarted,
    NodeJoined,
    NodeRemoved,
    NodeUnreachable,
    NodeReachable,
    NodeActive,
    NodeDrained,
    NodeLeaving,
    NodeLost,
    LeaderElected,
    LeaderLost,
    BucketCreated,
    BucketChanged,
    BucketDeleted,
    MovesBegan,
    MovesEnded,
}

/// What a node knows about its cluster at one moment.
pub(super) struct Observation {
    at_ms: u64,
    layout: Arc<Layout>,
    unreachable: BTreeSet<NodeId>,
    /// The leader of the layout group.
    leader: Option<NodeId>,
}

impl Observation {
    pub(super) fn of(node: &Node) -> Self {
        let layout = node.layout();
        let members = layout.nodes().keys().copied();
        let unreachable = members.filter(|member| node.presence(*member) != Presence::Present).collect();
        Self { at_ms: node.wall_ms(), layout, unreachable, leader: node.layout_group().deciding() }
    }

    pub(super) fn start_of(&self, node: NodeId) -> Event {
        Event { at_ms: self.at_ms, kind: EventKind::NodeStarted, subject: self.name_of(node) }
    }

    /// The events that the node `observer` has noticed since an earlier observation.
    pub(super) fn events_since(&self, before: &Self, observer: NodeId) -> Vec<Event> {
        let mut events = Vec::new();
        let mut add = |kind, subject| events.push(Event { at_ms: self.at_ms, kind, subject });
        if self.layout.epoch() != before.layout.epoch() {
            self.compare_members(before, observer, &mut add);
            self.compare_buckets(before, &mut add);
            match (before.layout.is_moving(), self.layout.is_moving()) {
                (false, true) => add(EventKind::MovesBegan, String::new()),
                (true, false) => add(EventKind::MovesEnded, String::new()),
                _ => {}
            }
        }
        for node in self.unreachable.difference(&before.unreachable) {
            add(EventKind::NodeUnreachable, self.name_of(*node));
        }
        for node in before.unreachable.difference(&self.unreachable) {
            if self.layout.nodes().contains_key(node) {
                add(EventKind::NodeReachable, self.name_of(*node));
            }
        }
        match self.leader {
            leader if leader == before.leader => {}
            Some(leader) => add(EventKind::LeaderElected, self.name_of(leader)),
            None => add(EventKind::LeaderLost, String::new()),
        }
        events
    }

    fn compare_members(&self, before: &Self, observer: NodeId, add: &mut dyn FnMut(EventKind, String)) {
        for (node, entry) in self.layout.nodes() {
            let Some(old) = before.layout.nodes().get(node) else {
                add(EventKind::NodeJoined, self.name_of(*node));
                continue;
            };
            // The observer's own start is its first event already.
            if old.incarnation != entry.incarnation && *node != observer {
                add(EventKind::NodeStarted, self.name_of(*node));
            }
            if old.role.state != entry.role.state {
                let kind = match entry.role.state {
                    NodeState::Active => EventKind::NodeActive,
                    NodeState::Drained => EventKind::NodeDrained,
                    NodeState::Leaving => EventKind::NodeLeaving,
                    NodeState::Lost => EventKind::NodeLost,
                };
                add(kind, self.name_of(*node));
            }
        }
        for node in before.layout.nodes().keys().filter(|node| !self.layout.nodes().contains_key(node)) {
            add(EventKind::NodeRemoved, before.name_of(*node));
        }
    }

    fn compare_buckets(&self, before: &Self, add: &mut dyn FnMut(EventKind, String)) {
        let current_id = |bucket: &slipring_model::BucketId| self.layout.conversions().current_id(*bucket);
        for (bucket, old) in before.layout.visible_buckets() {
            if !self.layout.buckets().contains_key(&current_id(bucket)) {
                add(EventKind::BucketDeleted, old.name.to_string());
            }
        }
        for (bucket, entry) in self.layout.visible_buckets() {
            match before
                .layout
                .visible_buckets()
                .find(|(old, _)| current_id(old) == *bucket)
                .map(|(_, old)| old)
            {
                None => add(EventKind::BucketCreated, entry.name.to_string()),
                Some(old) if old.name == entry.name && old.policy == entry.policy => {}
                Some(_) => add(EventKind::BucketChanged, entry.name.to_string()),
            }
        }
    }

    fn name_of(&self, node: NodeId) -> String {
        let name = self.layout.nodes().get(&node).map(|entry| entry.addresses.name.clone());
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| node.short())
    }
}
