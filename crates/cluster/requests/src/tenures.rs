//! Tenures: the partitions whose writes this node may coordinate, and its claims to others. `claims` sends the messages.
//!
//! A tenure begins when the other replicas have granted a claim, and lasts until another node claims the partition. Each write
//! holds a reference to its tenure, from before its quorum read until the last replica has answered.
//!
//! Invariant: this node grants a claim only after every write of its tenures of the partition has ended.
//! Source: mutual exclusion of Ricart and Agrawala (1981). As in Carvalho and Roucairol (1983), a node keeps its grants.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foldhash::fast::FixedState;
use parking_lot::{ReentrantMutex, RwLock};
use slipring_model::{BucketId, Moment, NodeId, PartitionId, Position};
use slipring_replica::{Place, View};
use slipring_tasks::block_in_place;
use slipring_wire::Claim;
use smallvec::SmallVec;
use tokio::sync::watch;

/// The longest wait for the start of earlier writes. Only a hung disk takes this long.
const OPENING_PATIENCE: Duration = Duration::from_secs(2);

/// The right to coordinate the writes of one partition.
#[derive(Default)]
pub(crate) struct Tenure {
    /// Closes when the tenure and its last write have ended.
    end: watch::Sender<()>,
    /// Locked while the parked writes start, so that a later write of the same pipeline cannot overtake them.
    opening: ReentrantMutex<()>,
}

/// The tenures of a batch, by the index of the request. Empty if the batch needs none.
pub(crate) type BatchTenures = SmallVec<Arc<Tenure>, 4>;

/// Closes at the end of a tenure or of a claim.
pub(crate) type End = watch::Receiver<()>;

/// A write that waits for a tenure.
#[derive(Clone, Copy)]
pub(crate) struct Parked {
    /// Its id among the requests in flight.
    pub(crate) id: u64,
    pub(crate) position: Position,
}

/// A claim of this node.
#[derive(Clone, Copy)]
pub(crate) struct ClaimId {
    bucket: BucketId,
    partition: PartitionId,
    ticket: u64,
}

/// The next step for a write that has asked for a tenure.
pub(crate) enum Admission {
    /// It runs now.
    Admitted(Arc<Tenure>),
    /// It waits for a claim that is under way.
    Parked,
    /// It waits for this claim, which the caller must send.
    MustClaim(ClaimId),
}

/// The answer to the claim of a peer.
pub(crate) enum Verdict {
    /// The peer may coordinate after these ends.
    Grant(Vec<End>),
    /// An earlier claim of this node goes first. The caller asks again after its end.
    Defer(End),
    /// The partition has changed since the peer's layout, so the peer may have asked the wrong nodes.
    Stale { epoch: u64 },
}

/// One attempt of a claim.
pub(crate) struct Round {
    pub(crate) claim: Claim,
    /// The peers that have not granted the claim.
    pub(crate) missing: BTreeSet<NodeId>,
    granted: BTreeSet<NodeId>,
}

/// The tenures and the claims of this node.
pub(crate) struct Tenures {
    state: RwLock<State>,
    /// Whether there are former replicas. Writes to an only copy check only this.
    has_former_replicas: AtomicBool,
}

struct State {
    me: NodeId,
    view: Arc<View>,
    /// The epoch since which this node uses the current number of partitions and protocol version.
    ring_since: u64,
    /// The layout chooses the keys, so a fixed hash is safe. It also repeats the order in simulations.
    partitions: HashMap<(BucketId, PartitionId), PartitionState, FixedState>,
    /// The highest ticket that this node has seen.
    last_ticket: u64,
    /// Nodes that have given up a copy, and the time until which their writes to it may be in flight.
    former_replicas: BTreeMap<NodeId, Moment>,
}

#[derive(Default)]
struct PartitionState {
    tenure: Option<Arc<Tenure>>,
    /// Whether the tenure began without the grant of some peer, which may have a tenure too.
    is_provisional: bool,
    /// Earlier tenures that may still have writes in flight.
    ending: Vec<End>,
    claim: Option<OpenClaim>,
}

struct OpenClaim {
    ticket: u64,
    /// In the order of arrival.
    parked: Vec<Parked>,
    /// Peers that have connected during this round, or whose claim has gone first. The round needs their grants.
    rivals: BTreeSet<NodeId>,
    end: watch::Sender<()>,
}

impl Tenure {
    #[inline]
    fn wait_until_open(&self) {
        if self.opening.is_locked() {
            block_in_place(|| drop(self.opening.try_lock_for(OPENING_PATIENCE)));
        }
    }
}

impl Round {
    pub(crate) fn note_grant(&mut self, peer: NodeId) {
        self.missing.remove(&peer);
        self.granted.insert(peer);
    }
}

impl Tenures {
    /// A node starts without tenures.
    pub(crate) fn new(me: NodeId, view: Arc<View>) -> Self {
        let state = State {
            me,
            ring_since: view.epoch(),
            view,
            partitions: HashMap::default(),
            last_ticket: 0,
            former_replicas: BTreeMap::new(),
        };
        Self { state: RwLock::new(state), has_former_replicas: AtomicBool::new(false) }
    }

    /// Whether no other node can have a write to this place in flight, so that a write needs no tenure.
    #[inline(always)]
    pub(crate) fn is_uncontested(&self, place: &Place) -> bool {
        place.alone().is_some() && !self.has_former_replicas.load(Ordering::Acquire)
    }

    /// The tenure for each position, if this node has all of them.
    pub(crate) fn held(&self, bucket: BucketId, positions: &[Position]) -> Option<BatchTenures> {
        let mut tenures = BatchTenures::with_capacity(positions.len());
        let state = self.state.read();
        for position in positions {
            let partition = state.partitions.get(&(bucket, position.partition(state.view.bits)))?;
            tenures.push(partition.tenure.clone()?);
        }
        drop(state);
        for tenure in &tenures {
            tenure.wait_until_open();
        }
        Some(tenures)
    }

    /// Admits a write, or parks it until a claim has succeeded.
    pub(crate) fn admit(&self, bucket: BucketId, write: Parked) -> Admission {
        let admission = self.state.write().admit(bucket, write);
        if let Admission::Admitted(tenure) = &admission {
            tenure.wait_until_open();
        }
        admission
    }

    /// Begins an attempt of a claim. Returns `None` if a split has replaced the claim.
    pub(crate) fn begin_round(&self, id: ClaimId) -> Option<Round> {
        let mut state = self.state.write();
        state.claim(id)?.rivals.clear();
        let held_since = place(&state.view, id.bucket, id.partition).map_or(0, |place| place.held_since);
        let claim = Claim {
            bucket: id.bucket,
            epoch: held_since.max(state.ring_since),
            bits: state.view.bits,
            partition: id.partition.0,
            ticket: id.ticket,
        };
        Some(Round { claim, missing: state.peers(id.bucket, id.partition), granted: BTreeSet::new() })
    }

    /// Begins a tenure after a round, and calls `start` for each parked write, in order. If the round lacks the grant of a rival,
    /// the claim stays open.
    pub(crate) fn end_round(&self, id: ClaimId, round: &Round, start: impl Fn(Parked, &Arc<Tenure>)) {
        let tenure = Arc::new(Tenure::default());
        let _opening = tenure.opening.lock();
        let mut state = self.state.write();
        if state.claim(id).is_none_or(|claim| !claim.rivals.is_subset(&round.granted)) {
            return;
        }
        let is_replica = assignment(&state.view, id.bucket, id.partition).is_some();
        let partition = state.partitions.entry((id.bucket, id.partition)).or_default();
        let claim = partition.claim.take().expect("the claim was found under this lock");
        partition.tenure = Some(Arc::clone(&tenure));
        partition.is_provisional = !round.missing.is_empty();
        if !is_replica {
            partition.end_tenure();
        }
        drop(state);
        // These writes run even if the next claim already waits. So two nodes that both receive writes take turns.
        for write in claim.parked {
            start(write, &tenure);
        }
    }

    /// Gives up a claim that is still open. Returns its parked writes.
    pub(crate) fn abandon(&self, id: ClaimId) -> Vec<Parked> {
        let mut state = self.state.write();
        let partition = state.partitions.get_mut(&(id.bucket, id.partition));
        let claim =
            partition.and_then(|partition| partition.claim.take_if(|claim| claim.ticket == id.ticket));
        claim.map(|claim| claim.parked).unwrap_or_default()
    }

    /// Decides on the claim of a peer. A grant ends this node's tenure.
    pub(crate) fn decide(&self, from: NodeId, claim: &Claim) -> Verdict {
        let state = &mut *self.state.write();
        // A later claim of this node must not go before a claim that it has granted.
        state.last_ticket = state.last_ticket.max(claim.ticket);
        let id = PartitionId(claim.partition);
        let has_moved =
            place(&state.view, claim.bucket, id).is_some_and(|place| place.held_since > claim.epoch);
        if has_moved || claim.bits != state.view.bits {
            return Verdict::Stale { epoch: state.view.epoch() };
        }
        let Some(partition) = state.partitions.get_mut(&(claim.bucket, id)) else {
            return Verdict::Grant(Vec::new());
        };
        if let Some(own) = &mut partition.claim {
            if (own.ticket, state.me) < (claim.ticket, from) {
                return Verdict::Defer(own.end.subscribe());
            }
            own.rivals.insert(from);
        }
        partition.end_tenure();
        Verdict::Grant(partition.ending.clone())
    }

    /// Ends the provisional tenures, because the peer may have coordinated their partitions while it was cut off.
    pub(crate) fn peer_connected(&self, peer: NodeId) {
        for partition in self.state.write().partitions.values_mut() {
            if partition.is_provisional {
                partition.end_tenure();
            }
            if let Some(claim) = &mut partition.claim {
                claim.rivals.insert(peer);
            }
        }
    }

    /// Ends all tenures.
    pub(crate) fn end_all(&self) -> Vec<End> {
        let mut ends = Vec::new();
        for partition in self.state.write().partitions.values_mut() {
            partition.end_tenure();
            ends.extend_from_slice(&partition.ending);
        }
        ends
    }

    /// Follows a new layout. Writes of the previous layout end by `settled_at`. Returns the claims that the caller must send.
    pub(crate) fn adopt(&self, view: &Arc<View>, settled_at: Moment) -> Vec<ClaimId> {
        let before = Arc::clone(&self.state.read().view);
        let former = former_replicas(&before, view);
        let mut state = self.state.write();
        state.view = Arc::clone(view);
        state.former_replicas.extend(former.into_iter().map(|node| (node, settled_at)));
        self.has_former_replicas.store(!state.former_replicas.is_empty(), Ordering::Release);
        if view.bits != before.bits || view.level != before.level {
            state.ring_since = view.epoch();
        }
        if view.bits != before.bits {
            return state.split(before.bits);
        }
        state.partitions.retain(|&(bucket, id), partition| {
            // Claims soon stop asking a node without a copy, so its tenure must not outlast the copy.
            let is_same_copy = assignment(&before, bucket, id) == assignment(view, bucket, id);
            if partition.is_provisional || !is_same_copy {
                partition.end_tenure();
            }
            partition.tenure.is_some() || partition.claim.is_some() || partition.ending.iter().any(is_pending)
        });
        Vec::new()
    }

    /// Forgets the former replicas whose writes have ended.
    pub(crate) fn tick(&self, now: Moment) {
        if !self.has_former_replicas.load(Ordering::Acquire) {
            return;
        }
        let mut state = self.state.write();
        let is_due = state.former_replicas.values().any(|settled_at| *settled_at <= now);
        // A write that needs no tenure would overtake the parked writes.
        if is_due && !state.partitions.values().any(PartitionState::has_parked_writes) {
            state.former_replicas.retain(|_, settled_at| now < *settled_at);
            self.has_former_replicas.store(!state.former_replicas.is_empty(), Ordering::Release);
        }
    }
}

impl State {
    fn admit(&mut self, bucket: BucketId, write: Parked) -> Admission {
        let id = write.position.partition(self.view.bits);
        let needs_no_grant =
            assignment(&self.view, bucket, id).is_some() && self.peers(bucket, id).is_empty();
        let partition = self.partitions.entry((bucket, id)).or_default();
        if needs_no_grant && partition.tenure.is_none() && partition.claim.is_none() {
            partition.tenure = Some(Arc::default());
            partition.is_provisional = false;
        }
        if let Some(tenure) = &partition.tenure {
            return Admission::Admitted(Arc::clone(tenure));
        }
        self.park(bucket, write).map_or(Admission::Parked, Admission::MustClaim)
    }

    /// Adds a write to the claim of its partition. Returns the claim if it is new.
    fn park(&mut self, bucket: BucketId, write: Parked) -> Option<ClaimId> {
        let id = write.position.partition(self.view.bits);
        let partition = self.partitions.entry((bucket, id)).or_default();
        assert!(partition.tenure.is_none(), "a node does not claim what it holds");
        if let Some(claim) = &mut partition.claim {
            claim.parked.push(write);
            return None;
        }
        self.last_ticket = self.last_ticket.saturating_add(1);
        let ticket = self.last_ticket;
        partition.claim = Some(OpenClaim {
            ticket,
            parked: vec![write],
            rivals: BTreeSet::new(),
            end: watch::Sender::default(),
        });
        Some(ClaimId { bucket, partition: id, ticket })
    }

    fn claim(&mut self, id: ClaimId) -> Option<&mut OpenClaim> {
        let partition = self.partitions.get_mut(&(id.bucket, id.partition))?;
        partition.claim.as_mut().filter(|claim| claim.ticket == id.ticket)
    }

    /// The nodes that must grant a claim: all that may have a tenure of the partition, or a write in flight.
    fn peers(&self, bucket: BucketId, id: PartitionId) -> BTreeSet<NodeId> {
        let can_claim = |place: &&Place| place.mine.is_some();
        let Some(place) = place(&self.view, bucket, id).filter(can_claim) else { return BTreeSet::new() };
        let nodes = place.members().chain(self.former_replicas.keys().copied());
        nodes.filter(|node| *node != self.me && self.view.layout.nodes().contains_key(node)).collect()
    }

    /// Ends all tenures and claims of the ring before a split. Returns the new claims for their parked writes.
    fn split(&mut self, bits_before: u8) -> Vec<ClaimId> {
        let parts = 1_usize << self.view.bits.saturating_sub(bits_before);
        let mut claims = Vec::new();
        for ((bucket, id), mut whole) in std::mem::take(&mut self.partitions) {
            whole.end_tenure();
            // A write in flight may belong to any part.
            for part in id.index() * parts..(id.index() + 1) * parts {
                let partition = PartitionState { ending: whole.ending.clone(), ..PartitionState::default() };
                self.partitions.insert((bucket, PartitionId(part as u16)), partition);
            }
            for write in whole.claim.into_iter().flat_map(|claim| claim.parked) {
                claims.extend(self.park(bucket, write));
            }
        }
        claims
    }
}

impl PartitionState {
    fn end_tenure(&mut self) {
        if let Some(tenure) = self.tenure.take() {
            self.ending.push(tenure.end.subscribe());
        }
        self.ending.retain(is_pending);
    }

    fn has_parked_writes(&self) -> bool {
        self.claim.is_some() || self.tenure.as_ref().is_some_and(|tenure| tenure.opening.is_locked())
    }
}

fn is_pending(end: &End) -> bool {
    end.has_changed().is_ok()
}

fn place(view: &View, bucket: BucketId, id: PartitionId) -> Option<&Place> {
    view.bucket(bucket)?.places.get(id.index())
}

fn assignment(view: &View, bucket: BucketId, id: PartitionId) -> Option<u64> {
    place(view, bucket, id)?.mine
}

/// The nodes that have given up a copy of one of this node's partitions between two views.
fn former_replicas(before: &View, view: &View) -> BTreeSet<NodeId> {
    let mut former = BTreeSet::new();
    for bucket in view.quorum_buckets() {
        for (id, place) in (0..).map(PartitionId).zip(&bucket.places) {
            if place.mine.is_some()
                && place.held_since > before.epoch()
                && let Some((_, earlier)) = before.place(bucket.bucket.id, id.start(view.bits))
            {
                former.extend(earlier.members().filter(|node| !place.members().any(|kept| kept == *node)));
            }
        }
    }
    former
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use slipring_ring::Layout;
    use slipring_samples::{node, settled, split, view_of};

    use super::*;

    const BUCKET: BucketId = BucketId(0);
    const POSITION: Position = Position(0);

    fn view(layout: &Layout, me: u8) -> Arc<View> {
        Arc::new(view_of(layout, me))
    }

    /// A node of three with one parked write and its claim.
    struct Claimant {
        tenures: Tenures,
        id: ClaimId,
        round: Round,
    }

    impl Claimant {
        fn new(me: u8) -> Self {
            let tenures = Tenures::new(node(me), view(&settled(3), me));
            let Admission::MustClaim(id) = tenures.admit(BUCKET, Parked { id: 1, position: POSITION }) else {
                panic!("a node starts without tenures");
            };
            let round = tenures.begin_round(id).expect("the claim is open");
            Self { tenures, id, round }
        }

        /// Returns the ids of the writes that start after these grants.
        fn end_round(&mut self, grants: &[u8]) -> Vec<u64> {
            for peer in grants {
                self.round.note_grant(node(*peer));
            }
            let started = RefCell::new(Vec::new());
            self.tenures.end_round(self.id, &self.round, |write, _| started.borrow_mut().push(write.id));
            started.into_inner()
        }

        fn held(&self) -> Option<BatchTenures> {
            self.tenures.held(BUCKET, &[POSITION])
        }
    }

    #[test]
    fn concurrent_claims_take_turns() {
        let mut first = Claimant::new(1);
        let mut second = Claimant::new(2);
        assert!(matches!(first.tenures.decide(node(2), &second.round.claim), Verdict::Defer(_)));
        assert!(matches!(second.tenures.decide(node(1), &first.round.claim), Verdict::Grant(_)));
        assert!(second.end_round(&[3]).is_empty(), "the rival has not granted it");
        assert_eq!(first.end_round(&[2, 3]), [1]);
        let write = first.held().expect("the claim has succeeded");
        let Verdict::Grant(ends) = first.tenures.decide(node(2), &second.round.claim) else {
            panic!("no claim is left to defer to");
        };
        assert!(first.held().is_none() && ends.iter().any(is_pending));
        drop(write);
        assert!(!ends.iter().any(is_pending));
        assert_eq!(second.end_round(&[1]), [1]);
    }

    #[test]
    fn connection_ends_only_a_tenure_that_lacks_a_grant() {
        for (grants, is_kept) in [(&[2, 3][..], true), (&[2], false)] {
            let mut claimant = Claimant::new(1);
            assert_eq!(claimant.end_round(grants), [1]);
            claimant.tenures.peer_connected(node(3));
            assert_eq!(claimant.held().is_some(), is_kept);
        }
    }

    #[test]
    fn split_replaces_a_claim_and_keeps_the_order_of_its_writes() {
        let mut claimant = Claimant::new(1);
        assert!(matches!(
            claimant.tenures.admit(BUCKET, Parked { id: 2, position: POSITION }),
            Admission::Parked
        ));
        let mut layout = settled(3);
        split(&mut layout);
        let claims = claimant.tenures.adopt(&view(&layout, 1), Moment(0));
        assert!(matches!(claimant.tenures.decide(node(2), &claimant.round.claim), Verdict::Stale { .. }));
        assert!(claimant.end_round(&[2, 3]).is_empty());
        claimant.id = claims[0];
        assert_eq!(claimant.end_round(&[2, 3]), [1, 2]);
    }
}
