//! The parts of a node that requests and repair use.

pub(crate) mod arrival;
pub(crate) mod routing;

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use slipring_model::bucket::{EngineKind, OnFull};
use slipring_model::{
    Actor, BucketId, BucketPolicy, Error, ErrorKind, Moment, NodeId, Quorum, Room, planted,
};
use slipring_peering::Peering;
use slipring_replica::{BucketView, Place, Stores, View};
use slipring_replication::Quorums;
use slipring_service::Context;

use crate::operation::events::EventSink;
use routing::Routing;
use slipring_peering::traces::Traces;

/// The timeouts of requests.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The time after which the outcome of a request is reported as unknown.
    pub request: Duration,
    /// The time after which a read asks one more replica.
    pub hedge: Duration,
    /// The time for which a script or a command on collections may run.
    pub script: Duration,
}

impl Timeouts {
    /// The time limit of a script whose request cannot get a later deadline. The requests behind it keep half of their time.
    #[must_use]
    pub fn script_within_request(&self) -> Duration {
        self.script.min(self.request / 2)
    }

    /// The time in which healthy nodes learn a layout or answer a probe. A coordinator that waits this long does not yet count as late.
    pub(crate) fn transition(&self) -> Duration {
        self.request / 5
    }
}

/// One node: its id, its stores, its peers and its layout. Clones share them.
#[derive(Clone)]
pub struct LocalNode {
    /// The id of this node.
    pub me: NodeId,
    /// Its peers.
    pub peering: Arc<Peering>,
    /// Its stores.
    pub stores: Arc<Stores>,
    /// Its layout.
    pub routing: Arc<Routing>,
    /// The timeouts of its requests.
    pub timeouts: Timeouts,
    /// Publishes events of keys.
    pub events: Arc<dyn EventSink>,
    /// The recorder of traces.
    pub traces: Traces,
    /// The expired keys that this node has dropped: as a replica of a quorum bucket, or as the leader of a shard.
    pub expired_keys: Counter,
    /// The keys that this node has evicted: as a replica of a cache, or as the leader of a shard.
    pub evicted_keys: Counter,
    /// The commands, errors and evictions of each bucket.
    pub bucket_counters: crate::metrics::buckets::CountersByBucket,
}

impl LocalNode {
    /// The node's monotonic time.
    #[must_use]
    #[inline]
    pub fn now(&self) -> Moment {
        self.peering.now()
    }

    /// The view for new requests.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.routing.current()
    }

    /// Whether a layout after `epoch` explains an error. A replica that has that layout refuses the request, perhaps before this
    /// node has learned the layout, so this waits a moment for it.
    pub(crate) async fn is_layout_change(&self, error: &Error, epoch: u64, deadline: Moment) -> bool {
        let patience = deadline.since(self.now()).min(self.timeouts.transition());
        // Planted bug: a write that meets a new layout moves to a second coordinator.
        error.kind == ErrorKind::Unavailable
            && !patience.is_zero()
            && !planted("SecondCoordinator")
            && self.routing.at_least(epoch + 1, patience).await
    }

    /// The actor of this node's changes under an assignment.
    #[must_use]
    #[inline(always)]
    pub fn actor(&self, bucket: &BucketView, assignment: u64) -> Actor {
        // Planted bug: a node restarts its dot counter from one after each start.
        let incarnation = if planted("ReuseDots") { 0 } else { self.peering.own.incarnation };
        let actor = Actor { assignment, incarnation };
        let boot = self.peering.own.boot;
        match bucket.tag {
            Some(tag) => actor.in_global(tag, boot),
            // Planted bug: a node that serves alone writes under its usual actor, which a copy of its directory may have used.
            None if self.peering.starts.is_lone() && !planted("LoneStartRepeatsDots") => {
                Actor::of_lone_start(boot, incarnation)
            }
            None => actor,
        }
    }

    /// Whether this node may answer its own clients from its copy of a place, even before the cluster has agreed to its start.
    ///
    /// Such a place already allows a replica that is cut off: its reads may miss writes, the purge waits for every replica, and a
    /// move waits for every replica that gives its copy up. The stored layout is as new as any that this node has acted on.
    #[must_use]
    pub fn may_serve_alone(&self, view: &View, bucket: BucketId, place: &Place) -> bool {
        let suffices = |replicas: &[NodeId], Quorum { n, r, w }: Quorum| {
            replicas.contains(&self.me) && r == 1 && w == 1 && n > 1
        };
        self.peering.may_serve_alone()
            && place.mine.is_some()
            && !place.is_global
            && suffices(&place.replicas, place.quorum)
            && place.next.as_ref().is_none_or(|next| suffices(&next.replicas, next.quorum))
            // The node may have sealed this bucket before its restart, and the conversion may have switched since.
            && view.layout.conversions().of_source(bucket).is_none()
    }

    /// Whether reads must not count this node's copy of a place, because its directory is a copy that may lack acknowledged writes.
    ///
    /// It still counts if reads ask all replicas, or may miss writes anyway.
    #[inline]
    pub(crate) fn is_outdated(&self, bucket: &BucketView, place: &Place) -> bool {
        let Quorum { n, r, w } = place.quorum;
        self.peering.starts.may_lack_writes()
            && bucket.bucket.policy.engine == EngineKind::Disk
            && !bucket.bucket.policy.is_strong()
            && r < n
            && u16::from(r) + u16::from(w) > u16::from(n)
    }

    /// Whether this node's copy of a place may answer reads.
    #[inline]
    pub(crate) fn may_read(&self, bucket: &BucketView, place: &Place) -> bool {
        self.peering.may_serve() && !self.is_outdated(bucket, place)
    }

    /// The context in which a service runs on a bucket.
    #[must_use]
    #[inline]
    pub fn context(&self, policy: &BucketPolicy) -> Context {
        Self::context_at(self.peering.time.agreed_ms(), policy)
    }

    /// As [`Self::context`], at a given time.
    #[must_use]
    #[inline]
    pub fn context_at(now_ms: u64, policy: &BucketPolicy) -> Context {
        Context {
            now_ms,
            random: 0,
            default_ttl_ms: policy.ttl_ms.map(std::num::NonZeroU64::get),
            keeps_siblings: policy.keeps_siblings(),
        }
    }

    /// Whether a node accepts every write to buckets with this policy, as far as this node knows.
    #[must_use]
    pub fn has_room(&self, node: NodeId, policy: &BucketPolicy) -> bool {
        if policy.on_full == OnFull::Evict {
            return true;
        }
        if node == self.me {
            return self.stores.engine(policy.engine).room(0) == Room::Ample;
        }
        self.peering.rooms.of(node, policy.engine) == Room::Ample
    }

    /// The least room on the replicas that a write needs, if it uses those with the most room.
    #[must_use]
    #[inline(always)]
    pub fn room_of_others(&self, policy: &BucketPolicy, needed: impl FnOnce() -> Quorums) -> Room {
        let (peering, rooms) = (&self.peering, &self.peering.rooms);
        if rooms.are_ample() || policy.on_full == OnFull::Evict {
            return Room::Ample;
        }
        let needed = needed();
        let takes = |node: NodeId, room: Room| {
            node == self.me || peering.is_reachable(node) && rooms.of(node, policy.engine) <= room
        };
        let enough = [Room::Ample, Room::Scarce].into_iter();
        enough.into_iter().find(|room| needed.is_met(|node| takes(node, *room))).unwrap_or(Room::Spent)
    }

    /// Whether another replica may accept a write that this node has no room for.
    #[must_use]
    pub fn another_has_room(&self, place: &Place, policy: &BucketPolicy) -> bool {
        place.others(self.me).any(|node| self.peering.is_reachable(node) && self.has_room(node, policy))
    }
}
