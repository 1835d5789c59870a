//! The search for the ranges in which two replicas differ, and the answers to it. `replication::Probe` decides each step.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_model::{Error, Position};
use slipring_replica::{BucketView, Class};
use slipring_replication::{Next, PageEntry, Probe, Sum};
use slipring_tasks::{try_join_all, warn_limited};
use slipring_wire::Sums;
use tokio::time::{Instant, timeout_at};

use super::{AntiEntropy, LEAF_RECORDS, unknown_bucket};

/// The most ranges in one question.
pub(crate) const RANGES_MAX: usize = 256;
/// The time for the writes that are on their way between two looks at a range.
const SETTLING: Duration = Duration::from_millis(10);
/// The search ends after this many answers without a sum. The next one finds the peer's tree further built.
const EMPTY_ANSWERS_MAX: usize = 30;
/// The number of runs of records in one question about a part of a slot.
const RUNS: usize = 4;

type Range = RangeInclusive<Position>;

/// The other side of an exchange: a replica, or a cluster.
pub(crate) trait Partner: Sync {
    /// Its sums of the first ranges. `None` if it does not answer.
    fn sums(&self, ranges: Vec<(Position, Position)>) -> BoxFuture<'_, Option<Vec<Option<[u64; 3]>>>>;

    /// Exchanges the cells of a range by pages. Returns `false` if some of it could not be compared.
    fn exchange(&self, range: Range) -> BoxFuture<'_, Result<bool, Error>>;

    /// The number of single positions that are exchanged at the same time, which hides a long round trip.
    fn width(&self) -> usize {
        1
    }
}

/// One exchange of a bucket with a partner.
pub(crate) struct Search<'s> {
    pub(crate) anti_entropy: &'s AntiEntropy,
    pub(crate) partner: &'s dyn Partner,
    pub(crate) class: Class,
    pub(crate) bucket: &'s BucketView,
    /// The bits of the side with more partitions.
    pub(crate) bits: u8,
    /// Whether all ranges so far could be compared.
    pub(crate) is_complete: bool,
}

impl Search<'_> {
    /// Compares some partitions. Returns `false` if the peer has stopped to answer.
    pub(crate) async fn run(&mut self, partitions: &[Range]) -> Result<bool, Error> {
        let (mut probes, mut unequal) =
            (partitions.iter().cloned().map(Probe::new).collect::<Vec<_>>(), Vec::new());
        while !probes.is_empty() {
            let (mut next, mut singles, mut must_settle) = (Vec::new(), Vec::new(), false);
            for some in probes.chunks(RANGES_MAX) {
                let Some(steps) = self.look(some).await else { return Ok(false) };
                for step in steps {
                    must_settle |= matches!(step, Next::Again(_));
                    match step {
                        Next::Done => {}
                        Next::Parts(parts) => next.extend(parts),
                        Next::Again(probe) => next.push(probe),
                        Next::Repair(position, probe) => {
                            singles.push(position);
                            next.push(probe);
                        }
                        Next::Read(range) => unequal.push(range),
                    }
                }
            }
            for some in singles.chunks(self.partner.width()) {
                let done = try_join_all(some.iter().map(|at| self.partner.exchange(*at..=*at))).await?;
                self.is_complete &= !done.contains(&false);
            }
            if must_settle {
                tokio::time::sleep(SETTLING).await;
            }
            probes = next;
        }
        for range in joined(unequal, self.bits) {
            if !self.compare_runs(range).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares the sums of some ranges. `None` if the peer does not answer.
    async fn look(&mut self, probes: &[Probe]) -> Option<Vec<Next>> {
        let mut own = Vec::with_capacity(probes.len());
        for probe in probes {
            match self
                .bucket
                .bucket
                .quorum()
                .sum(&probe.range, (&self.anti_entropy.local.stores.budget, self.class))
                .await
            {
                Ok(sum) => own.push((probe, sum)),
                Err(error) => {
                    warn_limited!(bucket = %self.bucket.bucket.name, %error, "a partition cannot be read for an exchange");
                    self.is_complete = false;
                }
            }
        }
        let theirs = self.ask(own.iter().map(|(probe, _)| &probe.range)).await?;
        let step = |((probe, ours), theirs): ((&Probe, Sum), Option<Sum>)| match theirs {
            Some(theirs) => probe.clone().next((ours, theirs), self.anti_entropy.leaf_records as u64),
            None => Next::Read(probe.range.clone()),
        };
        Some(own.into_iter().zip(theirs).map(step).collect())
    }

    /// Compares the records of a range. If there are many, only the runs of them with another sum travel as pages.
    async fn compare_runs(&mut self, range: Range) -> Result<bool, Error> {
        let (mut next, end) = (Some(*range.start()), *range.end());
        if self
            .bucket
            .bucket
            .quorum()
            .known_sum(&range)
            .is_none_or(|sum| sum.count <= (RUNS * self.anti_entropy.leaf_records) as u64)
        {
            return self.compare_pages(range).await.map(|()| true);
        }
        let length = self.anti_entropy.leaf_records.max(1);
        while let Some(from) = next {
            let read = || self.bucket.bucket.quorum().page(from..=end, RUNS * length);
            let page;
            (page, next) = self.anti_entropy.local.stores.budget.run(self.class, read).await?;
            self.anti_entropy.metrics.exchange_reads.inc_by(page.len() as u64);
            let runs = runs(&page, length, from..=next.map_or(end, |next| Position(next.0 - 1)));
            let Some(theirs) = self.ask(runs.iter().map(|(range, _)| range)).await else { return Ok(false) };
            for ((range, _), _) in
                runs.into_iter().zip(theirs).filter(|((_, ours), theirs)| Some(*ours) != *theirs)
            {
                self.compare_pages(range).await?;
            }
        }
        Ok(true)
    }

    async fn compare_pages(&mut self, range: Range) -> Result<(), Error> {
        self.is_complete &= self.partner.exchange(range).await?;
        Ok(())
    }

    /// The peer's sums of some ranges.
    async fn ask(&self, ranges: impl Iterator<Item = &Range>) -> Option<Vec<Option<Sum>>> {
        let (mut sums, mut empty_answers) = (Vec::new(), 0);
        let ranges: Vec<_> = ranges.map(|range| (*range.start(), *range.end())).collect();
        while let Some(rest @ [_, ..]) = ranges.get(sums.len()..) {
            let answer = self.partner.sums(rest.to_vec()).await?;
            empty_answers = if answer.is_empty() { empty_answers + 1 } else { 0 };
            if empty_answers > EMPTY_ANSWERS_MAX {
                return None;
            }
            sums.extend(
                answer
                    .into_iter()
                    .map(|sum| sum.map(|[count, hash, weighted]| Sum { count, hash, weighted })),
            );
        }
        Some(sums)
    }
}

impl AntiEntropy {
    /// This node's sums of the first ranges, as far as it gets in time.
    pub(crate) async fn sums(&self, Sums { bucket, ranges }: Sums) -> Result<Vec<Option<[u64; 3]>>, Error> {
        let (view, until) = (self.local.view(), Instant::now() + self.local.timeouts.request);
        let (bucket, mut sums) = (view.bucket(bucket).ok_or_else(unknown_bucket)?, Vec::new());
        for (from, to) in ranges.into_iter().take(RANGES_MAX) {
            let Ok(sum) = timeout_at(until, self.sum(bucket, from..=to)).await else { break };
            let sum = sum.unwrap_or_else(|error| {
                warn_limited!(bucket = %bucket.bucket.name, %error, "a partition cannot be read for an exchange");
                None
            });
            sums.push(sum.map(|Sum { count, hash, weighted }| [count, hash, weighted]));
        }
        Ok(sums)
    }

    /// `None` if this node does not hold the range, or it is a run with far more records than the peer has there.
    async fn sum(
        &self,
        BucketView { bucket, places, .. }: &BucketView,
        range: Range,
    ) -> Result<Option<Sum>, Error> {
        let ((from, to), budget) = (range.clone().into_inner(), &self.local.stores.budget);
        let partition = from.partition(bucket.bits());
        let is_held = places.get(partition.index()).is_some_and(|place| place.mine.is_some());
        if !is_held
            || bucket.quorum().is_closed(partition)
            || !(from..=partition.end(bucket.bits())).contains(&to)
        {
            return Ok(None);
        } else if from == from.slot().start() && to == to.slot().end() {
            return bucket.quorum().sum(&range, (budget, Class::Asked)).await.map(Some);
        }
        let (page, next) = budget.run(Class::Asked, || bucket.quorum().page(range, 2 * LEAF_RECORDS)).await?;
        Ok(next.is_none().then(|| sum_of(&page)))
    }
}

fn sum_of<K>(entries: &[PageEntry<K>]) -> Sum {
    entries.iter().map(|entry| Sum::of(entry.position, entry.digest)).sum()
}

/// Divides the range of a page into runs of about `length` records, each with its sum.
fn runs<K>(mut page: &[PageEntry<K>], length: usize, range: Range) -> Vec<(Range, Sum)> {
    let (mut runs, mut from) = (Vec::new(), *range.start());
    while let Some(last) = page.get(length - 1).map(|entry| entry.position).filter(|last| last < range.end())
    {
        let run;
        (run, page) = page.split_at(page.partition_point(|entry| entry.position <= last));
        runs.push((from..=last, sum_of(run)));
        from = Position(last.0 + 1);
    }
    runs.push((from..=*range.end(), sum_of(page)));
    runs
}

/// The same positions in the fewest ranges that each lie within one partition.
fn joined(mut ranges: Vec<Range>, bits: u8) -> Vec<Range> {
    ranges.sort_unstable_by_key(|range| *range.start());
    ranges.dedup_by(|next, last| {
        let follows =
            last.end().0 + 1 == next.start().0 && last.end().partition(bits) == next.start().partition(bits);
        if follows {
            *last = *last.start()..=*next.end();
        }
        follows
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_cover_their_range_and_divide_no_position() {
        for count in [0, 1, 63, 64, 65, 256] {
            let entry =
                |number: u64| PageEntry { position: Position(10 + number / 3), key: (), digest: number };
            let page: Vec<_> = (0..count).map(entry).collect();
            let (runs, mut next) = (runs(&page, 64, Position(5)..=Position(95)), 5);
            for (range, sum) in &runs {
                let within: Vec<_> =
                    page.iter().filter(|entry| range.contains(&entry.position)).cloned().collect();
                assert_eq!((range.start().0, *sum), (next, sum_of(&within)));
                next = range.end().0 + 1;
            }
            assert_eq!(next, 96);
        }
    }

    #[test]
    fn neighbours_join_within_their_partition() {
        let (half, range) = (1 << 63, |from, to| Position(from)..=Position(to));
        let ranges = vec![range(half, half + 9), range(4, half - 1), range(0, 1), range(3, 3)];
        assert_eq!(joined(ranges, 1), [range(0, 1), range(3, half - 1), range(half, half + 9)]);
    }
}
