//! The peers that claims do not wait for. Without this list, a failed peer would delay the first write to each partition.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slipring_model::{Moment, NodeId};
use slipring_ring::Layout;

/// The absent peers.
#[derive(Default)]
pub(crate) struct Absences(Mutex<BTreeMap<NodeId, Absence>>);

enum Absence {
    /// It has disconnected, or has not connected in time.
    Gone,
    /// It is connected, but has not answered a claim in time.
    Silent { until: Moment },
}

impl Absences {
    /// Whether a peer has recently missed a claim.
    pub(crate) fn is_silent(&self, peer: NodeId, now: Moment) -> bool {
        matches!(self.0.lock().get(&peer), Some(Absence::Silent { until }) if now < *until)
    }

    /// Whether a peer has disconnected, or has never connected in time.
    pub(crate) fn is_gone(&self, peer: NodeId) -> bool {
        matches!(self.0.lock().get(&peer), Some(Absence::Gone))
    }

    pub(crate) fn note_present(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    /// Only members are noted, which bounds the list.
    pub(crate) fn note_gone(&self, peer: NodeId, layout: &Layout) {
        let mut absences = self.0.lock();
        absences.insert(peer, Absence::Gone);
        absences.retain(|node, _| layout.nodes().contains_key(node));
    }

    pub(crate) fn note_silent(&self, peer: NodeId, until: Moment) {
        self.0.lock().insert(peer, Absence::Silent { until });
    }
}
