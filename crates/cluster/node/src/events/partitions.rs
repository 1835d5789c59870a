//! The partitions of a bucket that this node holds, and those for which it is the primary.

use std::ops::RangeInclusive;

use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, SLOT_COUNT, Slot};
use slipring_replica::{BucketView, View};
use slipring_requests::ShardLeaders;

use super::difference::{State, Step};
use super::follower::Follower;
use super::members::members;
use crate::node::Node;

/// The keys of a bucket that have the same replicas: a partition of the ring, or a shard of a strong bucket.
///
/// A split of the ring or of the shards, or a conversion of the bucket replaces its partitions by others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition {
    index: u16,
    /// A power of two, at most the number of slots.
    count: u16,
}

/// A change of this node's role for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PartitionEvent {
    /// This node is a replica of the partition.
    Gained(Partition),
    /// This node is the partition's primary: the first replica that is up and runs the service, or the leader of the shard.
    ///
    /// Each node judges this by itself. During a change or a network partition, there may be no primary, or several.
    Promoted(Partition),
    /// This node is no longer the primary.
    Demoted(Partition),
    /// This node is no longer a replica. If it was the primary, it was demoted before.
    Lost(Partition),
}

/// The changes of this node's partitions of one bucket.
pub struct PartitionEvents {
    follower: Follower<Partition>,
    bucket: BucketId,
}

impl Partition {
    /// The number of the partition, from 0.
    #[must_use]
    pub fn index(self) -> u32 {
        self.index.into()
    }

    /// The number of partitions into which the bucket is divided.
    #[must_use]
    pub fn count(self) -> u32 {
        self.count.into()
    }

    /// Whether a key belongs to the partition. For a key that matches the bucket's `together`, ask `partition_of` instead.
    #[must_use]
    pub fn contains(self, key: impl AsRef<[u8]>) -> bool {
        Self::of(Slot::of(key.as_ref()), self.count) == self
    }

    fn of(Slot(slot): Slot, count: u16) -> Self {
        Self { index: slot / (SLOT_COUNT / count), count }
    }

    pub(crate) fn slots(self) -> RangeInclusive<u16> {
        let width = SLOT_COUNT / self.count;
        self.index * width..=(self.index + 1) * width - 1
    }
}

/// The partition of a bucket to which a key belongs.
///
/// # Errors
/// `Invalid`: the bucket was deleted.
pub fn partition_of(node: &Node, bucket: BucketId, key: &[u8]) -> Result<Partition, Error> {
    let view = node.running.local.view();
    let known = current(&view, bucket)?;
    let count = match known.shards {
        Some(shards) => shards.into(),
        None => view.layout.partition_count(),
    };
    Ok(Partition::of(known.bucket.policy.together.slot(key), count))
}

/// Begins to follow a node's partitions of a bucket.
#[must_use]
pub fn partition_events(node: &Node, bucket: BucketId) -> PartitionEvents {
    PartitionEvents { follower: Follower::new(node), bucket }
}

impl PartitionEvents {
    /// Waits for changes. The first call returns the current state, which may be empty. Each later call returns the net difference
    /// to the previous one, with the losses first.
    ///
    /// When the node stops or the bucket is deleted, all partitions are lost, and then this returns `None`. A cancelled call loses
    /// no event.
    pub async fn next(&mut self) -> Option<Vec<PartitionEvent>> {
        let bucket = self.bucket;
        let steps = match self.follower.next(move |node| observe(node, bucket)).await {
            Some(steps) => steps,
            None => Some(self.follower.advance_to(State::new())).filter(|steps| !steps.is_empty())?,
        };
        let event = |(step, partition): (Step, Partition)| match step {
            Step::Added => PartitionEvent::Gained(partition),
            Step::Raised => PartitionEvent::Promoted(partition),
            Step::Lowered => PartitionEvent::Demoted(partition),
            Step::Removed => PartitionEvent::Lost(partition),
        };
        Some(steps.into_iter().map(event).collect())
    }
}

/// A bucket, or the one that a conversion has put in its place.
pub(crate) fn current(view: &View, bucket: BucketId) -> Result<&BucketView, Error> {
    view.bucket(view.layout.conversions().current_id(bucket))
        .ok_or_else(|| Error::new(ErrorKind::Invalid, "the bucket was deleted; create it again"))
}

/// The partitions of this node, and whether it is their primary.
fn observe(node: &Node, bucket: BucketId) -> Option<State<Partition>> {
    let me = node.running.local.me;
    let view = node.running.local.view();
    let known = current(&view, bucket).ok()?;
    let id = known.bucket.id;
    let mut own = State::new();
    if let Some(shards) = known.shards {
        for shard in 0..shards {
            let leader = node.running.shards.leader(id, *Position::of_shard(shard, shards).start());
            let holders = view.layout.shard_holders(id, shard);
            let is_replica = holders.is_some_and(|all| all.replicas.iter().any(|replica| replica.node == me));
            // The target of a move can lead before the layout records the end of that move.
            if is_replica || leader == Some(me) {
                own.insert(Partition { index: shard.into(), count: shards.into() }, leader == Some(me));
            }
        }
        return Some(own);
    }
    let members = members(node, &view.layout);
    let count = view.layout.partition_count();
    for (index, place) in (0..count).zip(&known.places) {
        if place.is_held_by(me) {
            let serves = |replica: NodeId| {
                members.get(&replica) == Some(&true)
                    && view.layout.runs(replica, &known.bucket.policy.service)
            };
            let primary = place.replicas.iter().find(|replica| serves(**replica));
            own.insert(Partition { index, count }, primary == Some(&me));
        }
    }
    Some(own)
}

impl std::fmt::Debug for PartitionEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartitionEvents").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::record_name;

    use super::*;

    #[test]
    fn partition_of_a_key_is_that_of_its_requests() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1_000 {
            let key: Vec<u8> = (0..random.usize(1..6)).map(|_| b"{}ab\0\xff"[random.usize(..6)]).collect();
            let position = Position::of(&record_name::of_key(&key));
            for bits in 1..=14 {
                let partition = Partition::of(Slot::of(&key), 1 << bits);
                assert_eq!(partition.index, position.partition(bits).0);
                assert!(partition.contains(&key) && partition.slots().contains(&position.slot().0));
            }
            for shards in [1, 4, 64] {
                assert_eq!(
                    Partition::of(Slot::of(&key), shards.into()).index,
                    u16::from(position.shard(shards))
                );
            }
        }
    }
}
