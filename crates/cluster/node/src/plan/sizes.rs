//! Estimates the data in some partitions, with the same result on every node.
//!
//! The replicas of a shard report its bytes. For other buckets, the hash trees have the number of records in each
//! partition, including the members of collections, and a sample gives their mean size.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slipring_model::{BucketId, NodeId, PartitionId};
use slipring_replica::{BucketView, Class, View};
use slipring_requests::{Counted, LocalNode, Ranges, Region};
use slipring_ring::{Layout, TableId};
use slipring_tasks::{Boxed, join_all};
use slipring_wire::{OwnShard, Pull, Sums};
use tokio::time::timeout;

use super::Amount;

/// The most pages in the sample of one bucket, and in those of all buckets if they are many.
const BUCKET_PAGES_MAX: usize = 8;
const ALL_PAGES_MAX: usize = 64;
/// The most partitions for which a peer answers one question.
const SUMS_MAX: usize = 256;

/// A partition of a table. All buckets of the table move it together.
pub(crate) type TablePartition = (TableId, PartitionId);

/// The data in one copy of each partition, over all buckets of its table.
#[derive(Default)]
pub(crate) struct Sizes {
    pub(crate) amounts: BTreeMap<TablePartition, Amount>,
    /// The tables with a bucket for which no replica has answered. Their amounts are too low.
    pub(crate) incomplete: BTreeSet<TableId>,
}

/// The sources of an estimate, and the effort that it may take.
pub(crate) struct SizeEstimator<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) ranges: &'a Ranges,
    pub(crate) own_shards: &'a [OwnShard],
    /// The time limit of each round of questions. There are at most three.
    pub(crate) patience: Duration,
    /// Whether the only replica of a partition may read all of its records. It has no hash tree until then.
    pub(crate) may_scan: bool,
}

impl Sizes {
    fn add(&mut self, partition: TablePartition, amount: Amount) {
        let all = self.amounts.entry(partition).or_default();
        *all = all.plus(amount);
    }
}

impl SizeEstimator<'_> {
    /// The sizes of the `wanted` partitions. `tables` assigns the buckets to tables, and may be a planned layout.
    pub(crate) fn sizes<'a>(
        &'a self,
        tables: &'a Layout,
        wanted: &'a BTreeSet<TablePartition>,
    ) -> Boxed<'a, Sizes> {
        Boxed::new(async move {
            let view = self.local.view();
            let pages = (ALL_PAGES_MAX / view.quorum_buckets().count().max(1)).clamp(1, BUCKET_PAGES_MAX);
            let (mut asked, mut estimates) = (Vec::new(), Vec::new());
            for bucket in view.quorum_buckets() {
                let Some(table) = tables.table_of(bucket.bucket.id) else { continue };
                let of_table = wanted.range((table, PartitionId(0))..=(table, PartitionId(u16::MAX)));
                let partitions: Vec<PartitionId> = of_table.map(|(_, partition)| *partition).collect();
                if !partitions.is_empty() {
                    asked.push(table);
                    estimates.push(self.of_quorum_bucket(&view, bucket, partitions, pages));
                }
            }
            let (mut sizes, estimates) =
                futures::future::join(self.of_shards(tables, wanted), join_all(estimates)).await;
            for (table, amounts) in asked.into_iter().zip(estimates) {
                let Some(amounts) = amounts else {
                    sizes.incomplete.insert(table);
                    continue;
                };
                for (partition, amount) in amounts {
                    sizes.add((table, partition), amount);
                }
            }
            sizes
        })
    }

    /// A shard moves as a whole, with the partition that is its home.
    async fn of_shards(&self, tables: &Layout, wanted: &BTreeSet<TablePartition>) -> Sizes {
        let mut sizes = Sizes::default();
        let shards: Vec<_> = tables.shards().filter(|(_, _, home)| wanted.contains(home)).collect();
        if shards.is_empty() {
            return sizes;
        }
        let peering = &self.local.peering;
        let mut reports = Vec::new();
        for node in tables.nodes().keys() {
            if *node != self.local.me && peering.is_reachable(*node) {
                reports.push(peering.status_of(*node, self.patience));
            }
        }
        let mut replicas = self.own_shards.to_vec();
        for report in join_all(reports).await.into_iter().flatten() {
            replicas.extend(report.shards);
        }
        for (bucket, shard, home) in shards {
            let of_shard = replicas.iter().filter(|own| (own.bucket, own.shard) == (bucket.0, shard));
            match of_shard.max_by_key(|own| own.applied) {
                Some(latest) => sizes.add(home, Amount::of_bytes(latest.bytes)),
                None => drop(sizes.incomplete.insert(home.0)),
            }
        }
        sizes
    }

    async fn of_quorum_bucket(
        &self,
        view: &View,
        bucket: &BucketView,
        partitions: Vec<PartitionId>,
        pages: usize,
    ) -> Option<Vec<(PartitionId, Amount)>> {
        let mut records = self.records(view, bucket, &partitions).await;
        if records.len() < partitions.len() {
            let keys = self.keys(bucket.bucket.id).await?.div_ceil(u64::from(view.layout.partition_count()));
            for partition in partitions {
                records.entry(partition).or_insert(keys);
            }
        }
        let sample = sample_of(&records, pages);
        let mut asking = Vec::new();
        for partition in sample.keys() {
            asking.push(self.record_bytes(view, bucket, *partition));
        }
        let answers = join_all(asking).await;
        let means: BTreeMap<PartitionId, u64> =
            sample.keys().zip(answers).filter_map(|(partition, mean)| Some((*partition, mean?))).collect();
        if means.is_empty() && !sample.is_empty() {
            return None;
        }
        Some(amounts(&records, &sample, &means))
    }

    /// The records in each partition, as far as their replicas answer in time.
    async fn records(
        &self,
        view: &View,
        bucket: &BucketView,
        partitions: &[PartitionId],
    ) -> BTreeMap<PartitionId, u64> {
        let mut by_source: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for partition in partitions {
            let has_tree = bucket.places.get(partition.index()).is_some_and(|place| place.replicas.len() > 1);
            if let Some(source) = self.source(bucket, *partition)
                && (has_tree || self.may_scan)
            {
                by_source.entry(source).or_default().push(*partition);
            }
        }
        let mut asking = Vec::new();
        for (source, all) in &by_source {
            for some in all.chunks(SUMS_MAX) {
                asking.push(self.records_at(view, bucket, *source, some));
            }
        }
        join_all(asking).await.into_iter().flatten().collect()
    }

    async fn records_at(
        &self,
        view: &View,
        bucket: &BucketView,
        source: NodeId,
        partitions: &[PartitionId],
    ) -> Vec<(PartitionId, u64)> {
        let mut records = Vec::new();
        if source == self.local.me {
            let deadline = tokio::time::Instant::now() + self.patience;
            for partition in partitions {
                let range = partition.start(view.bits)..=partition.end(view.bits);
                let sum = bucket.bucket.quorum().sum(&range, (&self.local.stores.budget, Class::Asked));
                let Ok(Ok(sum)) = tokio::time::timeout_at(deadline, sum).await else { break };
                records.push((*partition, sum.count));
            }
            return records;
        }
        let ranges = partitions.iter().map(|one| (one.start(view.bits), one.end(view.bits))).collect();
        let sums =
            self.local.peering.ask(source, Sums { bucket: bucket.bucket.id, ranges }, self.patience).await;
        for (partition, sum) in partitions.iter().zip(sums.unwrap_or_default()) {
            records.extend(sum.map(|[count, ..]| (*partition, count)));
        }
        records
    }

    async fn keys(&self, bucket: BucketId) -> Option<u64> {
        timeout(self.patience, self.ranges.count(bucket, &Region::whole(), Counted::Keys, Some(1)))
            .await
            .ok()?
            .ok()
    }

    /// The mean size of the first records of a partition, including their keys. 0 if it has none.
    async fn record_bytes(&self, view: &View, bucket: &BucketView, partition: PartitionId) -> Option<u64> {
        let (from, to) = (partition.start(view.bits), partition.end(view.bits));
        let source = self.source(bucket, partition)?;
        let mut sizes: Vec<u64> = Vec::new();
        if source == self.local.me {
            let read = || bucket.bucket.sizes((from, to), 0, |_, _, bytes, _| sizes.push(bytes));
            timeout(self.patience, self.local.stores.budget.run(Class::Asked, read)).await.ok()?.ok()?;
        } else {
            let pull = Pull { bucket: bucket.bucket.id, epoch: view.epoch(), from, to, entries: Vec::new() };
            let page = self.local.peering.ask(source, pull, self.patience).await.ok()?;
            sizes.extend(page.cells.iter().map(|(key, cell)| (key.len() + cell.len()) as u64));
        }
        Some(sizes.iter().sum::<u64>().checked_div(sizes.len() as u64).unwrap_or(0))
    }

    /// A replica that has the whole partition: this node, or else the first one that it can reach.
    fn source(&self, bucket: &BucketView, partition: PartitionId) -> Option<NodeId> {
        let place = bucket.places.get(partition.index())?;
        if place.is_held_by(self.local.me) {
            return Some(self.local.me);
        }
        place.replicas.iter().copied().find(|node| self.local.peering.is_reachable(*node))
    }
}

/// Picks `count` records at equal distances. Returns their partitions, and the number of picks in each.
///
/// So a partition with a large collection weighs as much in the sample as in the bucket.
fn sample_of(records: &BTreeMap<PartitionId, u64>, count: usize) -> BTreeMap<PartitionId, u64> {
    let total: u128 = records.values().map(|records| u128::from(*records)).sum();
    let mut sample = BTreeMap::new();
    for pick in 0..count as u128 {
        let index = total * (2 * pick + 1) / (2 * count as u128);
        let mut passed = 0;
        for (partition, records) in records {
            passed += u128::from(*records);
            if passed > index {
                *sample.entry(*partition).or_insert(0) += 1;
                break;
            }
        }
    }
    sample
}

/// The amount in each partition. A partition without a mean size of its own gets the mean of the whole sample.
fn amounts(
    records: &BTreeMap<PartitionId, u64>,
    sample: &BTreeMap<PartitionId, u64>,
    means: &BTreeMap<PartitionId, u64>,
) -> Vec<(PartitionId, Amount)> {
    let (mut bytes, mut picks) = (0, 0);
    for (partition, count) in sample {
        if let Some(mean) = means.get(partition) {
            bytes += mean * count;
            picks += count;
        }
    }
    let usual = u64::checked_div(bytes, picks).unwrap_or(0);
    let amount = |(partition, records): (&PartitionId, &u64)| {
        let mean = means.get(partition).copied().unwrap_or(usual);
        (*partition, Amount { records: *records, bytes: records.saturating_mul(mean) })
    };
    records.iter().map(amount).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(pairs: &[(u16, u64)]) -> BTreeMap<PartitionId, u64> {
        pairs.iter().map(|(partition, number)| (PartitionId(*partition), *number)).collect()
    }

    #[test]
    fn sample_follows_the_records() {
        assert_eq!(sample_of(&numbers(&[(0, 0), (1, 0)]), 4), numbers(&[]));
        assert_eq!(sample_of(&numbers(&[(0, 0), (1, 1), (2, 0)]), 4), numbers(&[(1, 4)]));
        assert_eq!(sample_of(&numbers(&[(0, 1), (1, 750), (2, 249)]), 4), numbers(&[(1, 3), (2, 1)]));
    }

    #[test]
    fn partitions_outside_the_sample_get_its_mean() {
        let records = numbers(&[(0, 1), (1, 750), (2, 249)]);
        let all = amounts(&records, &sample_of(&records, 4), &numbers(&[(1, 100), (2, 500)]));
        let bytes: Vec<u64> = all.iter().map(|(_, amount)| amount.bytes).collect();
        assert_eq!(bytes, [200, 75_000, 124_500]);
    }
}
