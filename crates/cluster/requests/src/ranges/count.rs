//! Counts of the keys of a bucket, over all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, PartitionId, Position, limits};
use slipring_tasks::Boxed;
use slipring_wire::Count;

use super::{Ranges, Region};
use crate::failure::unknown_bucket;

/// The pause before a replica that cannot count yet is asked again.
const COUNT_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// The keys to count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// All keys with a value.
    Keys,
    /// Keys with a value that will expire.
    Ending,
}

impl Ranges {
    /// Counts the keys of a bucket in a region of whole partitions. The first healthy replica of each partition
    /// supplies the number. If a replica has just started, this call gives it some time to count.
    ///
    /// # Errors
    /// `Unavailable`: no replica of a partition answers.
    pub fn count<'a>(
        &'a self,
        bucket: BucketId,
        region: &'a Region,
        counted: Counted,
    ) -> Boxed<'a, Result<u64, Error>> {
        Boxed::new(async move {
            let deadline = self.local.now().after(self.local.timeouts.request);
            loop {
                let counts = self.counts_by_replica(bucket, region, counted)?;
                match self.sum(counts).await {
                    Err(Error { kind: ErrorKind::Unavailable, .. }) if self.local.now() < deadline => {
                        tokio::time::sleep(COUNT_AGAIN_AFTER).await;
                    }
                    total => return total,
                }
            }
        })
    }

    /// The question for each replica that supplies numbers.
    fn counts_by_replica(
        &self,
        bucket: BucketId,
        region: &Region,
        counted: Counted,
    ) -> Result<BTreeMap<NodeId, Count>, Error> {
        let view = self.local.view();
        let shards = view.bucket(bucket).ok_or_else(unknown_bucket)?.shards;
        let is_ending = counted == Counted::Ending;
        let nothing = || Count { bucket, bits: view.bits, partitions: Vec::new(), is_ending };
        let mut counts = BTreeMap::new();
        // All partitions of a shard have one source.
        let source_bits = shards.map_or(view.bits, |shards| shards.ilog2() as u8);
        for piece in region.pieces(source_bits, Position(0), usize::MAX) {
            let first = piece.start().partition(view.bits);
            // A partition counts for the region that contains its start.
            let first = first.0 + u16::from(first.start(view.bits) < *piece.start());
            let partitions = first..piece.end().partition(view.bits).0 + 1;
            if !partitions.is_empty() {
                let source = self.source(&view, bucket, *piece.start())?;
                counts.entry(source).or_insert_with(nothing).partitions.extend(partitions);
            }
        }
        Ok(counts)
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
