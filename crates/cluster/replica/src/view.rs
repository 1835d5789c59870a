//! The layout in the form that requests need: one place for each partition of each bucket.
//!
//! Each change of the layout creates a new view, and no view changes afterwards. A request keeps the view with which it
//! started.

mod places;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use slipring_model::bucket::EngineKind;
use slipring_model::{Actor, BucketId, Floors, NodeId, PartitionId, Position, Quorum, planted};
use slipring_replication::{QuorumSet, Quorums};
use slipring_ring::{Holders, Layout, NodeState, Replica, TableId};
use slipring_service::Retired;
use smallvec::SmallVec;

use crate::bucket::Bucket;
pub use places::Places;

/// One version of the layout, as one node sees it.
pub struct View {
    /// The layout.
    pub layout: Arc<Layout>,
    /// The number of bits of a position that name its partition.
    pub bits: u8,
    /// The newest version of the protocol that all members support.
    pub level: u8,
    /// Whether the node is splitting the buckets for the next view.
    is_ending: AtomicBool,
    buckets: Vec<Option<BucketView>>,
}

/// One bucket in one version of the layout.
pub struct BucketView {
    /// The bucket on this node.
    pub bucket: Arc<Bucket>,
    /// The number of its shards, if it is strong. The settings in `bucket` miss the splits since it was opened.
    pub shards: Option<u8>,
    /// The table that lists its replicas.
    pub table: TableId,
    /// The number with which its actors name their cluster, if it is global.
    pub tag: Option<u64>,
    /// The place of each partition.
    pub places: Places,
    /// The nodes that may stand in for absent replicas, by their ids. Empty unless the bucket is sloppy.
    pub stand_ins: Box<[NodeId]>,
}

/// The replicas of one partition of one bucket.
#[derive(PartialEq, Eq)]
pub struct Place {
    /// The replicas, in preference order. During a move, these are the current replicas.
    pub replicas: SmallVec<NodeId, 3>,
    /// Partitions of a bucket have the same number here if they have the same current replicas, in any order.
    pub replica_set: usize,
    /// This node's assignment, if it is a current or a next replica. A strong bucket has none: only its log changes a copy.
    pub mine: Option<u64>,
    /// The quorums of the current replicas.
    pub quorum: Quorum,
    /// The next replicas, if the partition moves.
    pub next: Option<Box<NextPlace>>,
    /// The partition refuses requests made under a layout older than this epoch.
    pub since: u64,
    /// The epoch since which it has these replicas.
    pub held_since: u64,
    /// Its progress in the purge.
    pub floors: Floors,
    /// Whether other clusters have copies too.
    pub is_global: bool,
    /// Whether other members may hold writes as stand-ins.
    pub is_sloppy: bool,
}

/// The target of a move.
#[derive(PartialEq, Eq)]
pub struct NextPlace {
    /// The next replicas, in preference order.
    pub replicas: SmallVec<NodeId, 3>,
    /// The quorums of the next replicas.
    pub quorum: Quorum,
}

impl View {
    /// Creates the view of `layout` for the node `me`. `bucket_of` returns the running bucket for an id.
    pub fn new(layout: Arc<Layout>, me: NodeId, mut bucket_of: impl FnMut(BucketId) -> Arc<Bucket>) -> Self {
        let mut buckets: Vec<Option<BucketView>> = Vec::new();
        for (id, entry) in layout.buckets() {
            let bucket = bucket_of(*id);
            let earlier = buckets.iter().flatten().map(|earlier| &earlier.places);
            let places = Places::new(places(&layout, me, &bucket), earlier);
            buckets.resize_with(id.0 as usize, || None);
            // Planted bug: an actor in a global bucket does not name its cluster.
            let is_tagged = entry.policy.is_global() && !planted("ActorWithoutCluster");
            let tag = is_tagged.then(|| layout.tag(*id));
            let stand_ins = stand_ins(&layout, &bucket, &places);
            buckets.push(Some(BucketView {
                bucket,
                shards: entry.policy.shards,
                table: entry.table(*id),
                tag,
                places,
                stand_ins,
            }));
        }
        Self {
            bits: layout.bits(),
            level: layout.level(),
            is_ending: AtomicBool::new(false),
            layout,
            buckets,
        }
    }

    /// The epoch of the layout.
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.layout.epoch()
    }

    /// Marks this view as ending. From now on, partitions refuse requests under it, and a newer view follows.
    pub fn end(&self) {
        self.is_ending.store(true, Ordering::Release);
    }

    /// The epoch to wait for after a partition has refused a request as stale under this view or an older one.
    pub fn epoch_to_wait_for(&self) -> u64 {
        self.epoch() + u64::from(self.is_ending.load(Ordering::Acquire))
    }

    /// The bucket with this number.
    #[inline(always)]
    pub fn bucket(&self, id: BucketId) -> Option<&BucketView> {
        self.buckets.get(id.0 as usize)?.as_ref()
    }

    /// Whether a bucket exists and is strong.
    #[inline]
    pub fn is_strong(&self, id: BucketId) -> bool {
        self.bucket(id).is_some_and(|known| known.bucket.policy.is_strong())
    }

    /// The id that a bucket has after its conversions and rewinds. `None` while its requests must wait at a fence.
    #[inline]
    pub fn unfenced(&self, bucket: BucketId) -> Option<BucketId> {
        let current = self.layout.conversions().current_id(bucket);
        (!self.layout.label_fences().pauses(current)).then_some(current)
    }

    /// The number of copies of each key that a bucket's policy asks for.
    pub fn replicas(&self, id: BucketId) -> u8 {
        self.layout.buckets().get(&id).map_or(0, |entry| entry.policy.replicas)
    }

    /// All buckets, in the order of their numbers.
    pub fn buckets(&self) -> impl Iterator<Item = &BucketView> + Clone {
        self.buckets.iter().flatten()
    }

    /// The buckets that are not strong. Only their copies are merged, compared and moved partition by partition.
    pub fn quorum_buckets(&self) -> impl Iterator<Item = &BucketView> {
        self.buckets().filter(|bucket| !bucket.bucket.policy.is_strong())
    }

    /// Raises the fences and the floors of all partitions. When this returns, all requests that were admitted before have finished.
    ///
    /// A partition then refuses requests of older layouts with other replicas or floors. Without a copy on this node, it refuses all
    /// requests. `incarnation` is that of this node.
    pub fn raise_fences(&self, incarnation: u64) {
        for view @ BucketView { bucket, places, .. } in self.buckets() {
            bucket.quorum().use_cell_level(self.layout.cell_level(bucket.id));
            bucket.quorum().use_intents(self.layout.merges_by_intent(bucket.id));
            if let Some(written) = bucket.quorum().written() {
                written.set_closed(self.layout.is_excluded_from_federation());
            }
            for (partition, place) in (0..).map(PartitionId).zip(places) {
                let retired = self.retired(view, (partition, place), incarnation).unwrap_or_default();
                bucket.quorum().raise(partition, place.mine.map(|_| place.since), (place.floors, retired));
            }
        }
    }

    /// The retired actors of a partition, if this node's copy has seen all their writes.
    fn retired(
        &self,
        BucketView { bucket, tag, .. }: &BucketView,
        (partition, place): (PartitionId, &Place),
        incarnation: u64,
    ) -> Option<Retired> {
        let own = Actor { assignment: place.mine?, incarnation };
        let actors =
            self.layout.actors_at(self.layout.holders(bucket.id, partition)?, place.floors.seen_epoch)?;
        let before = |actor: &Actor| {
            let first = tag.map_or(*actor, |tag| actor.in_global(tag, 0));
            Actor { incarnation: first.incarnation - 1, ..first }
        };
        let last = actors.iter().filter(|actor| actor.incarnation > 1).map(before).collect();
        // A copy in memory has begun empty at the last start.
        let is_whole = bucket.policy.engine == EngineKind::Disk || actors.contains(&own);
        is_whole.then_some(Retired { last, stamp: place.floors.seen.stamp })
    }

    /// The bucket with this number, and the place of a position in it.
    #[inline(always)]
    pub fn place(&self, bucket: BucketId, position: Position) -> Option<(&BucketView, &Place)> {
        let view = self.bucket(bucket)?;
        Some((view, view.places.get(position.partition(self.bits).index())?))
    }
}

impl Place {
    /// This node's assignment, if this node has the only copy.
    #[inline(always)]
    pub fn alone(&self) -> Option<u64> {
        if self.replicas.len() == 1 && self.next.is_none() && !self.is_global && !self.is_sloppy {
            self.mine
        } else {
            None
        }
    }

    /// Whether a node is a current replica, and so has all data of the partition.
    #[inline]
    pub fn is_held_by(&self, node: NodeId) -> bool {
        self.replicas.contains(&node)
    }

    /// Whether two nodes are both current replicas, and so have all data of the partition.
    pub fn is_held_by_both(&self, one: NodeId, other: NodeId) -> bool {
        self.is_held_by(one) && self.is_held_by(other)
    }

    /// Whether data that was read from this node's copy under the layout `epoch` is still valid under this one.
    pub fn still_counts(&self, epoch: u64) -> bool {
        self.since <= epoch && self.mine.is_some()
    }

    /// The number of copies of each key. During a move, it is the number of the smaller set.
    pub fn copies(&self) -> u8 {
        self.next.as_ref().map_or(self.quorum.n, |next| next.quorum.n.min(self.quorum.n))
    }

    /// The current and the next replicas, in preference order.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let next = self.next.iter().flat_map(|next| &next.replicas);
        self.replicas.iter().chain(next.filter(|node| !self.replicas.contains(node))).copied()
    }

    /// The current and the next replicas other than `me`, in preference order.
    pub fn others(&self, me: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.members().filter(move |node| *node != me)
    }

    /// The quorums that a read needs. `wish` is the number that the request asks for.
    pub fn read_quorums(&self, wish: Option<u8>) -> Quorums {
        self.quorums(wish, |quorum| quorum.r)
    }

    /// The quorums that a write needs. `wish` is the number that the request asks for.
    pub fn write_quorums(&self, wish: Option<u8>) -> Quorums {
        self.quorums(wish, |quorum| quorum.w)
    }

    fn quorums(&self, wish: Option<u8>, policy: impl Fn(&Quorum) -> u8) -> Quorums {
        let set = |members: &SmallVec<NodeId, 3>, quorum: &Quorum| QuorumSet {
            members: members.clone(),
            // A wish larger than the set can never be met. Accepting fewer acknowledgements would give a false answer.
            needed: wish.map_or(policy(quorum), |asked| asked.max(1)),
        };
        let own = set(&self.replicas, &self.quorum);
        match &self.next {
            None => Quorums::of(own),
            Some(next) => Quorums::joint(own, set(&next.replicas, &next.quorum)),
        }
    }
}

/// The size of a set of replicas. A larger number makes no difference, because then one acknowledgement is enough.
fn count(replicas: &[NodeId]) -> u8 {
    u8::try_from(replicas.len()).unwrap_or(u8::MAX)
}

/// The active nodes with a copy of any partition. They leave the cluster only after a move, which waits for their handoff.
fn stand_ins(layout: &Layout, bucket: &Bucket, places: &Places) -> Box<[NodeId]> {
    if !bucket.policy.is_sloppy() {
        return Box::default();
    }
    let holders: BTreeSet<NodeId> = places.iter().flat_map(|place| &place.replicas).copied().collect();
    let is_active =
        |node: &NodeId| layout.nodes().get(node).is_some_and(|entry| entry.role.state == NodeState::Active);
    holders.into_iter().filter(is_active).collect()
}

fn places(layout: &Layout, me: NodeId, bucket: &Bucket) -> Vec<Place> {
    let nodes = |replicas: &[Replica]| -> SmallVec<NodeId, 3> {
        replicas.iter().map(|replica| replica.node).collect()
    };
    // A late write of an earlier attempt could undo a newer one.
    let attempt = layout.conversions().of_target(bucket.id).map_or(0, |conversion| conversion.attempt);
    // A node that has missed a change of labels learns of it from the replicas.
    let relabeled = layout.label_fences().since(bucket.id);
    let mut sets = BTreeMap::new();
    let place = |(holders, floors): (&Holders, Floors)| {
        let replicas = nodes(&holders.replicas);
        let (mut set, count_before) = (replicas.clone(), sets.len());
        set.sort_unstable();
        let replica_set = *sets.entry(set).or_insert(count_before);
        let next = holders.next.as_ref().map(|next| {
            let replicas = nodes(&next.replicas);
            Box::new(NextPlace { quorum: bucket.policy.quorum(count(&replicas)), replicas })
        });
        Place {
            mine: holders.of(me).filter(|_| !bucket.policy.is_strong()).map(|replica| replica.assignment),
            quorum: bucket.policy.quorum(count(&replicas)),
            replicas,
            replica_set,
            next,
            since: holders.since.max(floors.epoch).max(attempt).max(relabeled),
            held_since: holders.since,
            floors,
            is_global: bucket.policy.is_global(),
            is_sloppy: bucket.policy.is_sloppy() && layout.nodes().len() > 1,
        }
    };
    let partitions = (0..layout.partition_count()).map(PartitionId);
    partitions
        .filter_map(|partition| layout.holders(bucket.id, partition))
        .zip(layout.floors(bucket.id))
        .map(place)
        .collect()
}
