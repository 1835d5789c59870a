//! The events that a Sentinel publishes, derived from the difference between two topologies.
//!
//! `+switch-master` alone is not enough: node-redis does not listen to it, and Lettuce and rueidis learn about replicas only from the
//! other events.

use std::collections::BTreeMap;

use slipring_model::NodeId;

use super::{Health, Member, SWITCH_CHANNEL, Topology};

pub(super) enum Event<'t> {
    /// `before` is the host and the port of the former master.
    Switched {
        before: String,
    },
    /// The replica is new, has become ready, or has another master.
    ReplicaAttached(&'t Member),
    ReplicaFailed(&'t Member),
    ReplicaReturned(&'t Member),
}

impl Event<'_> {
    pub(super) fn channel(&self) -> &'static [u8] {
        match self {
            Self::Switched { .. } => SWITCH_CHANNEL,
            Self::ReplicaAttached(_) => b"+slave",
            Self::ReplicaFailed(_) => b"+sdown",
            Self::ReplicaReturned(_) => b"-sdown",
        }
    }

    pub(super) fn message(&self, master_name: &str, master: &Member) -> String {
        let master = address(master);
        match self {
            Self::Switched { before } => format!("{master_name} {before} {master}"),
            Self::ReplicaAttached(replica)
            | Self::ReplicaFailed(replica)
            | Self::ReplicaReturned(replica) => {
                format!("slave {} {} @ {master_name} {master}", replica.replica_name(), address(replica))
            }
        }
    }
}

/// The last topology that had a master.
#[derive(Default)]
pub(super) struct Announced {
    master: Option<String>,
    replicas: BTreeMap<NodeId, Health>,
}

impl Announced {
    /// Moves on to `topology`, and returns the events on the way. The first topology has none.
    pub(super) fn advance<'t>(&mut self, topology: &'t Topology) -> Vec<Event<'t>> {
        let mut events = Vec::new();
        if topology.master.is_down() {
            return events;
        }
        let replicas = topology.replicas.iter().map(|replica| (replica.id, replica.health)).collect();
        let healths_before = std::mem::replace(&mut self.replicas, replicas);
        let master = address(&topology.master);
        let Some(before) = self.master.replace(master.clone()) else { return events };
        let has_switched = before != master;
        if has_switched {
            events.push(Event::Switched { before });
        }
        for replica in &topology.replicas {
            let health_before = healths_before.get(&replica.id).copied();
            let was_down = health_before == Some(Health::Down);
            if replica.is_down() {
                if !was_down {
                    events.push(Event::ReplicaFailed(replica));
                }
                continue;
            }
            if was_down {
                events.push(Event::ReplicaReturned(replica));
            }
            let has_become_ready = replica.health == Health::Ready && health_before != Some(Health::Ready);
            if has_switched || has_become_ready {
                events.push(Event::ReplicaAttached(replica));
            }
        }
        events
    }
}

fn address(member: &Member) -> String {
    format!("{} {}", member.host, member.port)
}
