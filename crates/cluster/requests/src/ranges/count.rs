//! Counts of the keys of a bucket, over all nodes.

mod quorum;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use slipring_model::bucket::OnFull;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, PartitionId, Position, limits};
use slipring_replica::{BucketView, View};
use slipring_tasks::{Boxed, try_join_all};
use slipring_wire::Count;

use super::{Ranges, Region, place_of};
use crate::failure::unknown_bucket;

/// The pause before a replica that cannot count yet is asked again.
const COUNT_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Consecutive partitions, and the node that counts them.
type Source = (Range<u16>, NodeId);

/// The keys to count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// All keys with a value.
    Keys,
    /// Keys with a value that will expire.
    Ending,
}

impl Ranges {
    /// Counts the keys of a bucket in a region of whole partitions. The number includes each write and deletion that a read with
    /// `read_acks` would see. If a replica has just started, this call gives it some time to count.
    ///
    /// # Errors
    /// - `Unavailable`: too few replicas of a partition answer.
    /// - `Invalid`: the bucket has fewer copies than `read_acks`.
    pub fn count<'a>(
        &'a self,
        bucket: BucketId,
        region: &'a Region,
        counted: Counted,
        read_acks: Option<u8>,
    ) -> Boxed<'a, Result<u64, Error>> {
        Boxed::new(async move {
            let deadline = self.local.now().after(self.local.timeouts.request);
            loop {
                let view = self.local.view();
                let known = view.bucket(bucket).ok_or_else(unknown_bucket)?;
                // The replicas of a cache differ on purpose: each evicts the keys that it uses least.
                let read_acks =
                    if known.bucket.policy.on_full == OnFull::Evict { Some(1) } else { read_acks };
                let sources = self.sources(&view, known, region, read_acks)?;
                match self.count_once(&view, known, sources, counted, read_acks).await {
                    Err(Error { kind: ErrorKind::Unavailable, .. }) if self.local.now() < deadline => {
                        tokio::time::sleep(COUNT_AGAIN_AFTER).await;
                    }
                    total => return total,
                }
            }
        })
    }

    /// The partitions of a region, with their leaders or their first healthy replicas. Fails if too few replicas can be reached.
    fn sources(
        &self,
        view: &View,
        bucket: &BucketView,
        region: &Region,
        read_acks: Option<u8>,
    ) -> Result<Vec<Source>, Error> {
        let id = bucket.bucket.id;
        let mut sources = Vec::new();
        // All partitions of a shard have one source.
        let source_bits = bucket.shards.map_or(view.bits, |shards| shards.ilog2() as u8);
        for piece in region.pieces(source_bits, Position(0), usize::MAX) {
            let first = piece.start().partition(view.bits);
            // A partition counts for the region that contains its start.
            let first = first.0 + u16::from(first.start(view.bits) < *piece.start());
            let partitions = first..piece.end().partition(view.bits).0 + 1;
            if partitions.is_empty() {
                continue;
            }
            let source = self.source(view, id, *piece.start())?;
            if bucket.shards.is_none() {
                let (_, place) = place_of(view, id, *piece.start())?;
                self.read_quorum_of(view, id, place, read_acks)?;
            }
            sources.push((partitions, source));
        }
        Ok(sources)
    }

    async fn count_once(
        &self,
        view: &View,
        bucket: &BucketView,
        mut sources: Vec<Source>,
        counted: Counted,
        read_acks: Option<u8>,
    ) -> Result<u64, Error> {
        if bucket.shards.is_none() {
            let each =
                |(partitions, source): Source| partitions.map(move |number| (PartitionId(number), source));
            let mut replicas = sources.into_iter().flat_map(each).collect();
            self.choose_current_replicas(view, bucket, &mut replicas, read_acks).await?;
            sources = replicas
                .into_iter()
                .map(|(PartitionId(number), source)| (number..number + 1, source))
                .collect();
        }
        let is_ending = counted == Counted::Ending;
        let nothing =
            || Count { bucket: bucket.bucket.id, bits: view.bits, partitions: Vec::new(), is_ending };
        let mut counts = BTreeMap::new();
        for (partitions, source) in sources {
            counts.entry(source).or_insert_with(nothing).partitions.extend(partitions);
        }
        self.sum(counts).await
    }

    async fn sum(&self, counts: BTreeMap<NodeId, Count>) -> Result<u64, Error> {
        let numbers =
            try_join_all(counts.into_iter().map(|(node, count)| self.count_on(node, count))).await?;
        Ok(numbers.into_iter().sum())
    }

    async fn count_on(&self, node: NodeId, count: Count) -> Result<u64, Error> {
        let bucket = count.bucket;
        let is_confirmed = self.local.view().is_strong(bucket);
        if node == self.local.me {
            return if is_confirmed { self.count_shards(&count).await } else { self.count_here(&count) };
        }
        let at = PartitionId(count.partitions.first().copied().unwrap_or(0)).start(count.bits);
        let asked = async {
            let asked = self.local.peering.ask(node, count, self.local.timeouts.request).await;
            asked.map_err(|unanswered| unanswered.or("a replica did not answer the count in time; try again"))
        };
        if is_confirmed { self.unless_succeeded((node, bucket, at), asked).await } else { asked.await }
    }

    /// Counts the keys of some partitions on this node.
    pub(super) fn count_here(&self, count: &Count) -> Result<u64, Error> {
        let Count { bucket, bits, partitions, is_ending } = count;
        let (view, bits) = (self.local.view(), *bits);
        let known = view.bucket(*bucket).ok_or_else(unknown_bucket)?;
        if known.places.first().is_some_and(|place| self.local.is_outdated(known, place)) {
            return Err(crate::failure::outdated());
        }
        let bucket = &known.bucket;
        if !(1..=limits::PARTITION_BITS_MAX).contains(&bits) {
            return Err(Error::new(ErrorKind::Invalid, "the ring cannot have so many partitions"));
        }
        if partitions.len() > 1 << bits {
            return Err(Error::new(ErrorKind::Invalid, "there are not so many partitions to count"));
        }
        let shards = known.shards.unwrap_or(1);
        let shift = u32::from(bits).saturating_sub(shards.ilog2());
        let mut sum = 0;
        for partitions in partitions.chunk_by(|one, next| one < next && one >> shift == next >> shift) {
            let Some(first) = partitions.first().filter(|first| u32::from(**first) < 1 << bits) else {
                continue;
            };
            let start = PartitionId(*first).start(bits);
            let now_ms = self.shards.time_ms(bucket.id, start);
            if partitions.len() * usize::from(shards) == 1 << bits
                && let Some(totals) = bucket.shard_totals(start, now_ms)
                // During a split, the totals may be those of a shard with other bounds.
                && bucket.shard_of(start) == Position::of_shard(start.shard(shards), shards)
            {
                sum += if *is_ending { totals.ending } else { totals.keys };
                continue;
            }
            for partition in partitions.iter().copied().map(PartitionId) {
                if !bucket.counts(partition, bits) {
                    return Err(Error::unavailable(
                        "a replica still counts its keys after its start; try again",
                    ));
                }
                sum += if *is_ending {
                    bucket.ending(partition, bits, now_ms)
                } else {
                    bucket.live(partition, bits, now_ms)
                };
            }
        }
        Ok(sum)
    }
}
