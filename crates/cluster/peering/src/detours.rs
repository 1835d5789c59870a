//! The members through which other members were reached lately.
//!
//! Invariant: a node uses a detour only shortly after a message has come that way. So a dead peer soon counts as unreachable again.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{Moment, NodeId};
use slipring_wire::Request;

/// The time for which a detour counts as open after its last message.
const LIFETIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Detours(Mutex<BTreeMap<NodeId, Detour>>);

struct Detour {
    via: NodeId,
    until: Moment,
}

impl Detours {
    /// Notes that a message of `peer` has come through `via`.
    pub(crate) fn open(&self, peer: NodeId, via: NodeId, now: Moment) {
        self.0.lock().insert(peer, Detour { via, until: now.after(LIFETIME) });
    }

    /// The member that passes messages on to `peer`.
    pub(crate) fn via(&self, peer: NodeId, now: Moment) -> Option<NodeId> {
        self.0.lock().get(&peer).filter(|detour| now < detour.until).map(|detour| detour.via)
    }

    pub(crate) fn close_through(&self, via: NodeId) {
        self.0.lock().retain(|_, detour| detour.via != via);
    }
}

/// Whether a request may be one for the leader of a shard.
pub(crate) fn may_be_relayed(request: &Request) -> bool {
    matches!(request, Request::Shard(_) | Request::Scan(_) | Request::Count(_) | Request::MeasureKeys(_))
}
