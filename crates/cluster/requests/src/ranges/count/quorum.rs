//! The choice of the replica that counts a partition of a quorum bucket.
//!
//! A read quorum contains every acknowledged write. So a replica has them all if its hash tree equals those of the rest of a quorum,
//! which costs no read of records. If no quorum agrees, the chosen replica first gets the keys that it lists differently.
//!
//! A copy only moves forward, so slots that were equal at one moment after the count began need no second look.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use slipring_model::{Error, NodeId, PartitionId, Position, Slot};
use slipring_replica::{BucketView, Class, View};
use slipring_replication::Sum;
use slipring_tasks::try_join_all;
use slipring_wire::{Count, Sums};
use tokio::time::{Instant, timeout, timeout_at};

use crate::ranges::{Ranges, place_of};

/// The most ranges whose sums a peer returns in one answer.
const RANGES_PER_QUESTION: usize = 256;
/// The wait for further replicas after a quorum has answered, but differs.
const FOR_OTHERS: Duration = Duration::from_millis(100);
/// The number of looks at a slot that differs. Most differences are writes on their way, which a later look finds stored.
const LOOKS_MAX: usize = 3;
const PARTITIONS_AT_ONCE: usize = 16;
/// The time limit for the repair of all partitions, in request timeouts. The next count continues it.
const REPAIR_TIMEOUTS: u32 = 4;

type Range = RangeInclusive<Position>;

/// The answers of the replicas of one partition.
struct Poll {
    /// The size of its read quorum.
    needed: usize,
    sums: Vec<(NodeId, Sum)>,
}

impl Poll {
    /// A replica that equals the rest of a quorum.
    fn agreed(&self) -> Option<NodeId> {
        let equals = |sum: &Sum| self.sums.iter().filter(|(_, other)| other == sum).count();
        self.sums.iter().find(|(_, sum)| equals(sum) >= self.needed).map(|(node, _)| *node)
    }

    /// A quorum of the replicas with the most records. Deletions leave tombstones, so these have usually missed the least.
    fn fullest(&self) -> Option<Vec<NodeId>> {
        let mut sums = self.sums.clone();
        sums.sort_by_key(|(_, sum)| Reverse(sum.count));
        Some(sums.get(..self.needed)?.iter().map(|(node, _)| *node).collect())
    }
}

impl Ranges {
    /// Replaces each source with a replica that lists the keys that a read with `read_acks` would have found before the call.
    pub(super) async fn choose_current_replicas(
        &self,
        view: &View,
        bucket: &BucketView,
        sources: &mut BTreeMap<PartitionId, NodeId>,
        read_acks: Option<u8>,
    ) -> Result<(), Error> {
        let mut polls = BTreeMap::new();
        let mut asked: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for partition in sources.keys().copied() {
            let (_, place) = place_of(view, bucket.bucket.id, partition.start(view.bits))?;
            let needed = usize::from(read_acks.unwrap_or(place.quorum.r));
            if needed <= 1 {
                continue;
            }
            polls.insert(partition, Poll { needed, sums: Vec::new() });
            for node in self.candidates(bucket, place) {
                asked.entry(node).or_default().push(partition);
            }
        }
        self.poll_replicas(view, bucket, &asked, &mut polls).await;

        let mut repairs = Vec::new();
        for (partition, poll) in polls {
            if let Some(node) = poll.agreed() {
                sources.insert(partition, node);
                continue;
            }
            let quorum = poll.fullest().ok_or_else(no_comparison)?;
            sources.extend(quorum.first().map(|node| (partition, *node)));
            repairs.push(Box::pin(self.repair_first(view, bucket, partition, quorum)));
        }
        let repaired =
            futures::stream::iter(repairs).buffer_unordered(PARTITIONS_AT_ONCE).try_collect::<()>();
        let patience = self.local.timeouts.request * REPAIR_TIMEOUTS;
        timeout(patience, repaired).await.map_err(|_| no_comparison())?
    }

    /// Whether a candidate is no outdated copy. Such a copy gives sums, which its repair needs, but refuses even an empty count.
    async fn counts_for_reads(&self, node: NodeId, view: &View, bucket: &BucketView) -> bool {
        let nothing =
            Count { bucket: bucket.bucket.id, bits: view.bits, partitions: Vec::new(), is_ending: false };
        node == self.local.me
            || self.local.peering.ask(node, nothing, self.local.timeouts.request).await.is_ok()
    }

    /// Collects the sums of whole partitions, until a quorum agrees on each or no further answer is worth the wait.
    async fn poll_replicas(
        &self,
        view: &View,
        bucket: &BucketView,
        asked: &BTreeMap<NodeId, Vec<PartitionId>>,
        polls: &mut BTreeMap<PartitionId, Poll>,
    ) {
        let mut answers = FuturesUnordered::new();
        for (node, partitions) in asked {
            let whole = |partition: &PartitionId| partition.start(view.bits)..=partition.end(view.bits);
            let ranges: Vec<Range> = partitions.iter().map(whole).collect();
            answers.push(async move {
                let (counts, sums) = tokio::join!(
                    self.counts_for_reads(*node, view, bucket),
                    self.sums(*node, bucket, &ranges)
                );
                (*node, partitions, sums.ok().filter(|_| counts))
            });
        }
        let mut deadline = Instant::now() + self.local.timeouts.request;
        while let Ok(Some((node, partitions, sums))) = timeout_at(deadline, answers.next()).await {
            // A replica that fails is one that does not answer.
            for (partition, sum) in partitions.iter().zip(sums.unwrap_or_default()) {
                if let Some((poll, sum)) = polls.get_mut(partition).zip(sum) {
                    poll.sums.push((node, sum));
                }
            }
            if polls.values().all(|poll| poll.agreed().is_some()) {
                break;
            }
            if polls.values().all(|poll| poll.sums.len() >= poll.needed) {
                deadline = deadline.min(Instant::now() + FOR_OTHERS);
            }
        }
    }

    /// Repairs the first replica of a quorum in the slots in which the others differ from it.
    async fn repair_first(
        &self,
        view: &View,
        bucket: &BucketView,
        partition: PartitionId,
        quorum: Vec<NodeId>,
    ) -> Result<(), Error> {
        let slots = partition.start(view.bits).slot().0..=partition.end(view.bits).slot().0;
        let mut unequal: Vec<Range> = slots.map(|slot| Slot(slot).start()..=Slot(slot).end()).collect();
        for _ in 0..LOOKS_MAX {
            let mut looks = Vec::new();
            for node in &quorum {
                looks.push(self.sums(*node, bucket, &unequal));
            }
            let answers = try_join_all(looks).await?;
            unequal = differing(unequal, &answers);
        }
        for range in joined(unequal) {
            self.repair_listing(view, bucket, &quorum, range).await?;
        }
        Ok(())
    }

    /// The sums of one replica for ranges of whole slots. A range that it does not hold has none.
    async fn sums(
        &self,
        node: NodeId,
        bucket: &BucketView,
        ranges: &[Range],
    ) -> Result<Vec<Option<Sum>>, Error> {
        let mut sums = Vec::with_capacity(ranges.len());
        if node == self.local.me {
            for range in ranges {
                let sum = bucket.bucket.quorum().sum(range, (&self.local.stores.budget, Class::Asked)).await;
                sums.push(sum.ok());
            }
            return Ok(sums);
        }
        while let Some(rest @ [_, ..]) = ranges.get(sums.len()..) {
            let ranges = rest.iter().take(RANGES_PER_QUESTION).map(|range| (*range.start(), *range.end()));
            let question = Sums { bucket: bucket.bucket.id, ranges: ranges.collect() };
            let asked = self.local.peering.ask(node, question, self.local.timeouts.request).await;
            let answer = asked.ok().filter(|answer| !answer.is_empty()).ok_or_else(no_comparison)?;
            for sum in answer {
                sums.push(sum.map(|[count, hash, weighted]| Sum { count, hash, weighted }));
            }
        }
        Ok(sums)
    }
}

/// The ranges for which not all `answers` have the same sum.
fn differing(ranges: Vec<Range>, answers: &[Vec<Option<Sum>>]) -> Vec<Range> {
    let mut unequal = Vec::new();
    for (index, range) in ranges.into_iter().enumerate() {
        let mut sums = answers.iter().map(|sums| sums.get(index).copied().flatten());
        let first = sums.next().flatten();
        if first.is_none() || sums.any(|sum| sum != first) {
            unequal.push(range);
        }
    }
    unequal
}

/// Joins adjacent ranges. They must be in ascending order.
fn joined(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.dedup_by(|next, last| {
        let follows = last.end().0 + 1 == next.start().0;
        if follows {
            *last = *last.start()..=*next.end();
        }
        follows
    });
    ranges
}

fn no_comparison() -> Error {
    Error::unavailable(
        "the replicas of a partition could not be compared in time; try again, and see `slipring status` for the nodes that \
         are away or behind",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

    fn sum(count: u64, hash: u64) -> Sum {
        Sum { count, hash, weighted: 0 }
    }

    fn poll(sums: &[Sum]) -> Poll {
        Poll { needed: 2, sums: NODES.into_iter().zip(sums.iter().copied()).collect() }
    }

    #[test]
    fn replica_counts_only_if_a_quorum_equals_it() {
        assert_eq!(poll(&[sum(1, 1), sum(5, 2), sum(5, 2)]).agreed(), Some(NODES[1]));
        assert_eq!(poll(&[sum(5, 1), sum(5, 2)]).agreed(), None, "equal numbers of other records");
        assert_eq!(poll(&[sum(5, 1)]).agreed(), None);
    }

    #[test]
    fn repair_leaves_out_the_replica_that_has_missed_most() {
        assert_eq!(poll(&[sum(1, 1), sum(5, 2), sum(6, 3)]).fullest(), Some(vec![NODES[2], NODES[1]]));
        assert_eq!(poll(&[sum(1, 1)]).fullest(), None);
    }

    #[test]
    fn slots_without_equal_sums_are_repaired_in_runs() {
        let slots = |first, last| Slot(first).start()..=Slot(last).end();
        let [one, two] = [Some(sum(1, 1)), Some(sum(2, 2))];
        let answers = [vec![one, one, one, None, one], vec![two, one, two, None]];
        let unequal = differing((0..5).map(|slot| slots(slot, slot)).collect(), &answers);
        assert_eq!(joined(unequal), [slots(0, 0), slots(2, 4)]);
    }
}
