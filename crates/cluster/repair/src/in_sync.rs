//! Recovery: this node gets the writes that it missed while it was away, or while a peer could not reach it.
//!
//! After each new connection, the two nodes compare all data that they share, as in any exchange. Until then they are
//! not in sync: one of them may lack keys that had no room for a hint. A node that has just started declares itself
//! ready for clients when it is in sync with every peer that it could reach.
//!
//! Data that moves to a node is not compared, because its move copies it. But writes between that copy and a new
//! connection may be missing. So if two nodes will share moving data and connect during the move, they compare again
//! after all moves.
//!
//! Invariant: two nodes in sync hold the same of every write that was applied on either before they connected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::{Moment, NodeId, Room, limits, planted};
use slipring_replica::{Class, Place, View};
use slipring_requests::LocalNode;
use slipring_ring::Replica;
use slipring_tasks::{coarse_sleep, warn_limited};
use tokio::sync::Notify;

use crate::anti_entropy::AntiEntropy;

/// The pause before the next attempt if some data could not be compared.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// After its start, this node waits at most this long for a peer that it cannot reach.
const PATIENCE: Duration = Duration::from_secs(10);

/// The number of connections with one peer so far, and the last complete comparison with it.
#[derive(Clone, Copy, Debug, Default)]
struct Meetings {
    connected: u64,
    compared: Option<Compared>,
    /// Whether the last comparison failed while the peer reported a fault of its own.
    is_faulty: bool,
}

/// The state at the beginning of a comparison.
#[derive(Clone, Copy, Debug)]
struct Compared {
    /// The number of connections at that time.
    connected: u64,
    /// The value of `Comparisons::settled` at that time. Set only if the comparison left out data that moves.
    left_out: Option<u64>,
    /// The nodes had dropped the values that expired before this Unix millisecond.
    drop_ms: u64,
}

/// The comparisons of this node's copies with those of its peers.
#[derive(Default)]
struct Comparisons {
    peers: Mutex<BTreeMap<NodeId, Meetings>>,
    wake: Notify,
    /// How often the last move under way has ended.
    settled: AtomicU64,
}

impl Comparisons {
    /// Records a connection with a peer.
    fn peer_connected(&self, peer: NodeId) {
        let mut peers = self.peers.lock();
        if peers.len() < limits::NODES_MAX || peers.contains_key(&peer) {
            peers.entry(peer).or_default().connected += 1;
        }
        self.wake.notify_one();
    }

    /// Records a new view, in which the last move may have ended.
    fn adopted(&self, before: &View, now: &View) {
        if before.layout.is_moving() && !now.layout.is_moving() {
            self.settled.fetch_add(1, Ordering::AcqRel);
            self.wake.notify_one();
        }
    }

    /// Begins a comparison with a peer. The caller must take the view for the comparison after this call.
    fn begin(&self, peer: NodeId, drop_ms: u64) -> Compared {
        let settled = self.settled.load(Ordering::Acquire);
        let connected = self.peers.lock().get(&peer).map_or(0, |meetings| meetings.connected);
        Compared { connected, left_out: Some(settled), drop_ms }
    }

    /// Records that all data shared with a peer under this view has been compared since `begun`.
    fn compared(&self, view: &View, me: NodeId, peer: NodeId, begun: Compared) {
        let left_out = begun.left_out.filter(|_| will_share_more(view, me, peer));
        self.peers.lock().entry(peer).or_default().compared = Some(Compared { left_out, ..begun });
    }

    fn set_faulty(&self, peer: NodeId, is_faulty: bool) {
        self.peers.lock().entry(peer).or_default().is_faulty = is_faulty;
    }

    fn is_faulty(&self, peer: NodeId) -> bool {
        self.peers.lock().get(&peer).is_some_and(|meetings| meetings.is_faulty)
    }

    /// Forgets peers that are not members. If such a peer becomes a member later, its data is compared then.
    fn forget_others(&self, view: &View) {
        self.peers.lock().retain(|peer, _| view.layout.nodes().contains_key(peer));
    }

    /// Whether all data shared with a peer has been compared since the last connection with it.
    fn is_in_sync(&self, peer: NodeId) -> bool {
        let settled = self.settled.load(Ordering::Acquire);
        let is_current = |meetings: &Meetings| {
            meetings.compared.is_some_and(|compared| {
                compared.connected == meetings.connected
                    && compared.left_out.is_none_or(|left_out| left_out == settled)
            })
        };
        self.peers.lock().get(&peer).is_some_and(is_current)
    }

    /// Whether this node was in sync with enough of these peers before they dropped the values that expired at `end_ms`.
    /// `reads` is the number of copies that a read needs.
    fn saw_end(&self, reads: u8, peers: &[NodeId], end_ms: u64) -> bool {
        let begun_before = |peer: &NodeId| {
            let compared = self.peers.lock().get(peer).and_then(|meetings| meetings.compared);
            compared.is_some_and(|compared| compared.drop_ms < end_ms)
        };
        let in_time = peers.iter().filter(|peer| self.is_in_sync(**peer) && begun_before(peer)).count();
        // A peer that was there without this node has published the event.
        in_time >= usize::from(reads).saturating_sub(1).max(peers.len().min(1))
    }
}

/// Tracks whether this node and its peers are in sync.
pub(crate) struct SyncTracker {
    pub(crate) local: LocalNode,
    anti_entropy: Arc<AntiEntropy>,
    comparisons: Comparisons,
    /// Whether this node has caught up since its start. Later differences do not change this.
    has_caught_up: AtomicBool,
}

impl SyncTracker {
    pub(crate) fn new(local: LocalNode, anti_entropy: Arc<AntiEntropy>) -> Self {
        Self {
            local,
            anti_entropy,
            comparisons: Comparisons::default(),
            has_caught_up: AtomicBool::new(false),
        }
    }

    /// Records that a peer has connected, or that it may lack data for another reason. The two nodes then compare their
    /// data.
    pub(crate) fn peer_connected(&self, peer: NodeId) {
        self.comparisons.peer_connected(peer);
    }

    /// Records a new view.
    pub(crate) fn adopted(&self, before: &View, now: &View) {
        self.comparisons.adopted(before, now);
        // A move may have copied a replaced value of a cache from a replica that was not compared yet.
        let has_settled = before.layout.is_moving() && !now.layout.is_moving();
        if has_settled && now.buckets().any(|bucket| bucket.bucket.quorum().has_forgotten()) {
            self.compare_with_all();
        }
    }

    /// Starts a comparison with every member.
    pub(crate) fn compare_with_all(&self) {
        let view = self.local.view();
        view.layout
            .nodes()
            .keys()
            .filter(|node| **node != self.local.me)
            .for_each(|peer| self.peer_connected(*peer));
    }

    /// Compares with peers that have connected, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.comparisons.wake.notified() => {}
                () = coarse_sleep(RETRY_AFTER) => {}
            }
            // Planted bug: replicas never run exchanges.
            let is_open = self.local.peering.may_serve() && !planted("SkipExchange");
            let view = self.local.view();
            if !is_open || !self.has_registered(&view) {
                continue;
            }
            self.comparisons.forget_others(&view);
            for peer in
                self.out_of_step(&view).into_iter().filter(|peer| self.local.peering.is_reachable(*peer))
            {
                let time = &self.local.peering.time;
                let drop_ms = time.drop_ms().unwrap_or_else(|| time.agreed_ms());
                let begun = self.comparisons.begin(peer, drop_ms);
                let view = self.local.view();
                if self.compare_with_peer(&view, peer).await {
                    self.comparisons.compared(&view, self.local.me, peer, begun);
                } else if !self.has_caught_up.load(Ordering::Acquire) {
                    self.comparisons.set_faulty(peer, self.reports_fault(peer).await);
                }
            }
            // This call records the result, even if no client asks for it.
            let _ = self.check_caught_up();
        }
    }

    /// Compares all data shared with a peer. Returns `false` if some of it could not be compared.
    async fn compare_with_peer(&self, view: &View, peer: NodeId) -> bool {
        for bucket in view.quorum_buckets() {
            let is_shared = |place: &Place| place.is_held_by_both(self.local.me, peer);
            match self.anti_entropy.exchange(view, (peer, Class::Recovery), bucket, is_shared).await {
                Ok(true) => {}
                Ok(false) => return false,
                Err(error) => {
                    warn_limited!(peer = %peer.short(), %error, "the comparison with a peer stopped early");
                    return false;
                }
            }
        }
        true
    }

    /// Whether a peer says that its disk hangs or is damaged, or that it has no room for copies.
    async fn reports_fault(&self, peer: NodeId) -> bool {
        let own = self.local.peering.status_of(peer, self.local.timeouts.request).await;
        own.is_some_and(|own| own.disk_fault.is_some() || own.disk.room.max(own.memory.room) != Room::Ample)
    }

    /// Whether a view is as new as this node's start. A node without other members always has the newest view.
    fn has_registered(&self, view: &View) -> bool {
        let own = &self.local.peering.own;
        let entry = view.layout.nodes().get(&own.id);
        view.layout.nodes().len() == 1
            || entry.is_some_and(|entry| (entry.incarnation, entry.boot) == (own.incarnation, own.boot))
    }

    /// The members that share partitions with this node and cannot be reached or are not in sync with it.
    pub(crate) fn out_of_step(&self, view: &View) -> Vec<NodeId> {
        let others = view.layout.nodes().keys().filter(|node| **node != self.local.me);
        let is_in_sync =
            |node: NodeId| self.comparisons.is_in_sync(node) && self.local.peering.is_reachable(node);
        let mut behind: Vec<NodeId> = others.copied().filter(|node| !is_in_sync(*node)).collect();
        if behind.is_empty() {
            return behind;
        }
        let places = || view.quorum_buckets().flat_map(|bucket| &bucket.places);
        behind.retain(|node| places().any(|place| place.is_held_by_both(self.local.me, *node)));
        behind
    }

    /// Whether this node knows that a value of its own has expired at `end_ms`, and that no other node has reported it.
    pub(crate) fn saw_end(&self, place: &Place, end_ms: u64) -> bool {
        let is_up = |node: &NodeId| *node != self.local.me && self.local.peering.is_reachable(*node);
        let peers: Vec<NodeId> = place.replicas.iter().copied().filter(is_up).collect();
        self.check_caught_up().is_ok() && self.comparisons.saw_end(place.quorum.r, &peers, end_ms)
    }

    /// Returns a peer that this node waits for before it has caught up. It does not wait for a peer that stays away or
    /// stays faulty.
    fn awaited(&self, view: &View) -> Option<NodeId> {
        let is_patient = self.local.now().since(Moment::default()) < PATIENCE;
        let can_help =
            |peer: NodeId| self.local.peering.is_reachable(peer) && !self.comparisons.is_faulty(peer);
        self.out_of_step(view).into_iter().find(|peer| is_patient || can_help(*peer))
    }

    /// Checks that this node has the writes that it missed before its start.
    ///
    /// # Errors
    /// The reason why this node still waits.
    pub(crate) fn check_caught_up(&self) -> Result<(), String> {
        if self.has_caught_up.load(Ordering::Acquire) {
            return Ok(());
        }
        let view = self.local.view();
        if !self.has_registered(&view) {
            return Err("this node does not know the newest layout yet".to_owned());
        }
        match self.awaited(&view) {
            None => {
                // Later differences change nothing, because clients may already use this node.
                if !self.has_caught_up.swap(true, Ordering::AcqRel) {
                    tracing::info!("this node has caught up since its start");
                }
                Ok(())
            }
            Some(peer) if self.local.peering.is_reachable(peer) => Err(format!(
                "this node's copies have not been compared with those of node {} since its start",
                peer.short()
            )),
            Some(peer) => Err(format!("node {} has not been reached since this node's start", peer.short())),
        }
    }
}

/// Whether data moves that both nodes will hold and do not both hold yet.
fn will_share_more(view: &View, me: NodeId, peer: NodeId) -> bool {
    let are_both = |replicas: &[Replica]| {
        [me, peer].iter().all(|node| replicas.iter().any(|replica| replica.node == *node))
    };
    view.layout.moves().any(|(_, holders)| are_both(holders.target()) && !are_both(&holders.replicas))
}

#[cfg(test)]
mod tests {
    use slipring_ring::Layout;

    use slipring_samples::{arrive, join, node, settled, view_of};

    use super::*;

    const PEER: NodeId = NodeId([1; 32]);

    #[test]
    fn peer_is_in_sync_from_comparison_to_next_connection() {
        let (comparisons, view) = (Comparisons::default(), view_of(&settled(2), 2));
        assert!(!comparisons.is_in_sync(PEER), "it was never connected");
        comparisons.peer_connected(PEER);
        let first = comparisons.begin(PEER, 0);
        assert!(!comparisons.is_in_sync(PEER));
        comparisons.compared(&view, node(2), PEER, first);
        assert!(comparisons.is_in_sync(PEER));
        comparisons.peer_connected(PEER);
        assert!(!comparisons.is_in_sync(PEER));
    }

    #[test]
    fn end_of_a_value_counts_only_if_peers_were_in_sync_before() {
        let (comparisons, view) = (Comparisons::default(), view_of(&settled(3), 3));
        let (old, returned) = (node(1), node(2));
        assert!(comparisons.saw_end(1, &[], 5), "this is the only copy");
        assert!(!comparisons.saw_end(2, &[], 5), "the others may have a newer value");
        for (peer, drop_ms) in [(old, 10), (returned, 20)] {
            comparisons.peer_connected(peer);
            assert!(!comparisons.saw_end(1, &[peer], 99), "it may have a newer value");
            comparisons.compared(&view, node(3), peer, comparisons.begin(peer, drop_ms));
        }
        assert!(!comparisons.saw_end(2, &[old, returned], 10), "the others have reported it");
        assert!(!comparisons.saw_end(2, &[returned], 15));
        assert!(comparisons.saw_end(2, &[old, returned], 15), "one of them is enough");
        comparisons.peer_connected(old);
        assert!(!comparisons.saw_end(2, &[old, returned], 15));
    }

    #[test]
    fn comparison_does_not_count_after_a_new_connection() {
        let (comparisons, view) = (Comparisons::default(), view_of(&settled(2), 2));
        comparisons.peer_connected(PEER);
        let begun = comparisons.begin(PEER, 0);
        comparisons.peer_connected(PEER);
        comparisons.compared(&view, node(2), PEER, begun);
        assert!(!comparisons.is_in_sync(PEER));
    }

    /// The layouts of three nodes and a fourth that joins: during the moves to it, and after their arrival.
    fn joined_by_four() -> (Layout, Layout) {
        let mut moving = settled(3);
        join(&mut moving, 4);
        let mut over = moving.clone();
        arrive(&mut over);
        (moving, over)
    }

    #[test]
    fn moved_data_is_compared_by_peers_connected_during_the_move() {
        let (moving, over) = joined_by_four();
        let pairs = [(1, 4), (4, 1), (2, 4), (4, 2), (3, 4), (4, 3)];
        let mut are_sharing = 0;
        for (me, peer) in pairs {
            let (moving, over) = (view_of(&moving, me), view_of(&over, me));
            let (me, peer, comparisons) = (node(me), node(peer), Comparisons::default());
            comparisons.peer_connected(peer);
            comparisons.compared(&moving, me, peer, comparisons.begin(peer, 0));
            assert!(comparisons.is_in_sync(peer), "there is no more to compare yet");
            let overtaken = comparisons.begin(peer, 0);
            comparisons.adopted(&moving, &over);
            let places = || over.buckets().flat_map(|bucket| &bucket.places);
            let is_sharing = places().any(|place| place.is_held_by_both(me, peer));
            assert_eq!(comparisons.is_in_sync(peer), !is_sharing, "the omitted data has arrived");
            comparisons.compared(&moving, me, peer, overtaken);
            assert_eq!(comparisons.is_in_sync(peer), !is_sharing, "the data was omitted again");
            comparisons.compared(&over, me, peer, comparisons.begin(peer, 0));
            assert!(comparisons.is_in_sync(peer));
            comparisons.adopted(&moving, &over);
            assert!(comparisons.is_in_sync(peer), "it was compared after the arrival");
            are_sharing += u8::from(is_sharing);
        }
        assert!(are_sharing > 0);
    }

    #[test]
    fn peers_connected_before_the_move_compare_nothing_again() {
        let (before, (moving, over)) = (view_of(&settled(3), 4), joined_by_four());
        for (me, peer, compared_under) in [(4, 1, &before), (1, 2, &view_of(&moving, 1))] {
            let comparisons = Comparisons::default();
            comparisons.peer_connected(node(peer));
            comparisons.compared(compared_under, node(me), node(peer), comparisons.begin(node(peer), 0));
            comparisons.adopted(&view_of(&moving, me), &view_of(&over, me));
            assert!(comparisons.is_in_sync(node(peer)), "{me} with {peer}");
        }
    }
}
