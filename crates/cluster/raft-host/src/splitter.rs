//! Decides when the shards of a bucket with `shards=auto` split, and takes the layout through the steps of that split.
//! Between splits, it reports the shards that are much larger or busier than the others.
//!
//! The node that leads the first shard does so. It keeps no state that a successor would need, and the layout refuses a repeated step.
//!
//! Invariant: the shards double only after a search has found no *stray*, at a time when no possible leader would create one. A stray
//! is an object that the split would separate from its key, as after a `RENAME`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, Error, Moment, NodeId, Position};
use slipring_raft::EntryId;
use slipring_replica::Class;
use slipring_ring::{Amendment, Applied, Layout, Proposal, ShardChange, ShardWeight, SplitStage};
use slipring_tasks::{join_all, try_join_all, warn_limited};
use slipring_wire::OwnShard;
use tokio::time::sleep;

use crate::host::ShardHost;
use crate::message::{AdminTask, Body};
use crate::shard::{BucketShards, Shard};
use crate::split_cost::SplitCost;
use crate::{admin, forward, transactions};

const QUESTION_PATIENCE: Duration = Duration::from_secs(1);
const SEARCH_PATIENCE: Duration = Duration::from_secs(10);
/// The parents stay for at least this long after a split. A watch that has just begun may not have asked them yet.
const LINGER: Duration = Duration::from_secs(2);
/// The parents wait this long for a replica that has not applied the split. After that, it must fetch the records of its halves.
const LAGGARD_PATIENCE: Duration = Duration::from_secs(10);
/// The parents wait this long for the readers of their logs. The halves cannot move meanwhile, so a slower reader gets a gap.
const READER_PATIENCE: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The median shard counts as at least `shard_bytes` divided by this, and `LEAST_RATE` commands per second. Less is not worth a move.
const LEAST_BYTES_DIVISOR: u64 = 16;
const LEAST_RATE: u64 = 1_000;

/// What the leader of a shard tells about its need to split.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct SplitStats {
    /// The shard's size. `None` while it is only an estimate.
    bytes: Option<u64>,
    /// The shard's commands per second. `None` while the leader is new.
    rate: Option<u64>,
    is_busy: bool,
    is_in_backup: bool,
}

/// The headers of some strays, and the position at which the search goes on.
type Strays = (Vec<Bytes>, Option<Position>);

struct Splitter<'s> {
    host: &'s ShardHost,
    bucket: BucketId,
    shards: &'s BucketShards,
}

/// Takes the next step for a bucket, if one is due.
pub(crate) async fn advance(host: &ShardHost, bucket: BucketId, shards: &BucketShards) {
    if let Err(error) = (Splitter { host, bucket, shards }).advance().await
        && let Some(known) = host.local.view().bucket(bucket)
    {
        warn_limited!(bucket = %known.bucket.name, %error, "the split of a bucket's shards waits");
    }
}

/// The stats of a shard that this node leads.
pub(crate) fn stats(shard: &Shard) -> Result<SplitStats, Error> {
    let local = &shard.host.local;
    let own = shard.own().filter(|_| shard.queues.lock().is_led_by(local.me)).ok_or_else(no_leader)?;
    Ok(SplitStats {
        bytes: (!shard.is_uncounted.load(Ordering::Relaxed)).then_some(own.bytes),
        rate: shard.load.steady_rate(local.now()),
        is_busy: shard.load.gains_from_split(local.now()),
        is_in_backup: shard.holds.lock().is_in_backup(local.now()),
    })
}

/// Searches one piece of this node's replica, which must have reached a revision.
pub(crate) async fn strays(shard: Arc<Shard>, from: Position, revision: u64) -> Result<Strays, Error> {
    let search = || {
        shard.with(|replica, ctx| {
            if !replica.is_readable() || replica.raft.applied().1.revision < revision {
                return Err(no_leader());
            }
            ctx.bucket.strays(from..=*shard.id.range().end(), shard.id.of.saturating_mul(2))
        })
    };
    shard.host.local.stores.budget.run(Class::Asked, search).await
}

/// Whether the median shard exceeds `bytes_max`, if there is one. The median ignores a few large keys or tags, which no split could
/// divide.
fn is_too_large(all_stats: &[SplitStats], bytes_max: Option<u64>) -> bool {
    median(all_stats.iter().map(|stats| stats.bytes))
        .zip(bytes_max)
        .is_some_and(|(median, most)| median > most)
}

/// The median, or `None` if any value is unknown.
fn median(values: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect::<Option<_>>()?;
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied()
}

/// A weight after a measurement. It follows only a large change, so that no shard moves back and forth.
fn reweighed(weight: u8, measured: Option<u64>, usual: Option<u64>) -> u8 {
    let Some((measured, usual)) = measured.zip(usual) else { return weight };
    let ratio = (measured as f64 / usual as f64).clamp(1.0, u8::MAX.into());
    let kept = f64::from(weight) / 1.5..f64::from(weight) * 1.5 + 0.5;
    if kept.contains(&ratio) { weight } else { ratio.round() as u8 }
}

impl Splitter<'_> {
    async fn advance(&self) -> Result<(), Error> {
        let layout = Arc::clone(&self.host.local.view().layout);
        let count = self.shards.len() as u8;
        if layout.buckets().get(&self.bucket).and_then(|entry| entry.policy.shards) != Some(count) {
            return Ok(());
        }
        let may_split = layout.check_shard_split(self.bucket).is_ok();
        match layout.split_stage(self.bucket) {
            Some(SplitStage::Doubled) => self.finish().await,
            Some(SplitStage::Preparing { since }) if may_split => self.double(since).await,
            Some(SplitStage::Preparing { .. }) => Ok(()),
            // A shard without a leader has a worse problem, of which the operator hears elsewhere.
            None => match self.all_stats().await.ok().zip(layout.shard_bytes(self.bucket)) {
                Some((all_stats, _)) if may_split && self.is_due(&layout, &all_stats).await => {
                    self.submit(ShardChange::Prepare(count)).await?;
                    let stage = self.host.local.view().layout.split_stage(self.bucket);
                    let Some(SplitStage::Preparing { since }) = stage else { return Ok(()) };
                    self.double(since).await
                }
                Some((all_stats, bytes)) if !layout.is_moving() => {
                    self.weigh(&layout, &all_stats, bytes).await
                }
                _ => Ok(()),
            },
        }
    }

    async fn is_due(&self, layout: &Layout, all_stats: &[SplitStats]) -> bool {
        let bytes_max = layout.shard_bytes(self.bucket).filter(|_| layout.splits_by_size(self.bucket));
        let is_large = is_too_large(all_stats, bytes_max);
        if !layout.splits_with_care(self.bucket) {
            let is_counted = all_stats.iter().all(|stats| stats.bytes.is_some());
            return is_large || is_counted && all_stats.iter().any(|stats| stats.is_busy);
        }
        is_large && SplitCost::of_bucket(self.shards).await.is_some_and(|cost| cost.allows_split())
    }

    /// Reports the first shard whose weight has changed. Only a bucket that has split is placed by its shards.
    async fn weigh(&self, layout: &Layout, all_stats: &[SplitStats], shard_bytes: u64) -> Result<(), Error> {
        let Some(auto) = layout.auto_shards(self.bucket).filter(|auto| auto.splits_after(0) > 0) else {
            return Ok(());
        };
        let bytes = median(all_stats.iter().map(|stats| stats.bytes))
            .map(|bytes| bytes.max(shard_bytes / LEAST_BYTES_DIVISOR));
        let rate = median(all_stats.iter().map(|stats| stats.rate)).map(|rate| rate.max(LEAST_RATE));
        for (shard, stats) in (0..).zip(all_stats) {
            let known = auto.weight(shard);
            let weight = ShardWeight {
                bytes: reweighed(known.bytes, stats.bytes, bytes),
                load: reweighed(known.load, stats.rate, rate),
            };
            if weight != known {
                return self.submit(ShardChange::Weigh { shard, of: all_stats.len() as u8, weight }).await;
            }
        }
        Ok(())
    }

    async fn double(&self, since: u64) -> Result<(), Error> {
        for shard in self.shards.iter() {
            // A replica that lags behind the log would skip the split, and have no vote in the halves.
            let revision = admin::run(shard, AdminTask::Barrier).await?.revision;
            let began = self.host.local.now();
            let is_current =
                |replica: Option<&(OwnShard, u64)>| replica.is_some_and(|(own, _)| own.revision >= revision);
            while !self.have_all(shard, since, is_current).await {
                if self.host.local.now().since(began) > QUESTION_PATIENCE {
                    return Err(Error::unavailable(
                        "a replica is away or lags; if its node is down, start it or remove it",
                    ));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        // A split would make the backup begin again.
        if self.all_stats().await?.iter().any(|stats| stats.is_in_backup) {
            return Ok(());
        }
        try_join_all(self.shards.iter().map(|shard| self.recall_strays(shard)).collect::<Vec<_>>()).await?;
        self.submit(ShardChange::Double(since)).await
    }

    /// Brings each object of a shard to the half of its key.
    async fn recall_strays(&self, shard: &Arc<Shard>) -> Result<(), Error> {
        loop {
            let revision = admin::run(shard, AdminTask::Barrier).await?.revision;
            let mut next = Some(*shard.id.range().start());
            let mut is_clean = true;
            while let Some(from) = next {
                let names;
                (names, next) = match shard.leader().ok_or_else(no_leader)?.node {
                    node if node == self.host.local.me => strays(Arc::clone(shard), from, revision).await?,
                    node => {
                        self.host
                            .ask((node, shard.id), &Body::Strays { from, revision }, SEARCH_PATIENCE)
                            .await?
                    }
                };
                // A client may rename a stray before it is moved, so only a full search that finds no stray proves that none is left.
                is_clean &= names.is_empty();
                for name in names {
                    transactions::recall(self.shards, name).await?;
                }
            }
            if is_clean {
                return Ok(());
            }
        }
    }

    async fn finish(&self) -> Result<(), Error> {
        let began = self.host.local.now();
        sleep(LINGER).await;
        for shard in self.shards.iter() {
            while self.may_wait(began) && !self.have_all(shard, 0, |replica| replica.is_some()).await {
                sleep(POLL_INTERVAL).await;
            }
        }
        let parents = self.shards.iter().step_by(2);
        for parent in parents.filter_map(|half| half.lineage.parent_shard()).collect::<Vec<_>>() {
            while self.host.local.now().since(began) < READER_PATIENCE && parent.has_reader().await {
                sleep(POLL_INTERVAL).await;
            }
        }
        self.all_stats().await?;
        self.submit(ShardChange::Finish(self.shards.len() as u8)).await
    }

    fn may_wait(&self, began: Moment) -> bool {
        self.host.local.now().since(began) < LAGGARD_PATIENCE
    }

    /// Whether all holders of a shard know the layout with an epoch, and have a replica that is as expected.
    async fn have_all(
        &self,
        shard: &Shard,
        epoch: u64,
        is_expected: impl Fn(Option<&(OwnShard, u64)>) -> bool + Copy + Send,
    ) -> bool {
        let view = self.host.local.view();
        let holders = shard.id.holders(&view.layout).into_iter().flat_map(|holders| holders.target());
        let nodes: Vec<NodeId> = holders.map(|replica| replica.node).collect();
        drop(view);
        let ask = |node: NodeId| async move {
            if node == self.host.local.me {
                return is_expected(shard.candidate().as_ref());
            }
            let question = Body::Report { epoch };
            let report = self.host.ask::<(EntryId, Option<(OwnShard, u64)>)>(
                (node, shard.id),
                &question,
                QUESTION_PATIENCE,
            );
            report.await.is_ok_and(|(_, replica)| is_expected(replica.as_ref()))
        };
        join_all(nodes.into_iter().map(ask)).await.into_iter().all(|is_so| is_so)
    }

    async fn all_stats(&self) -> Result<Vec<SplitStats>, Error> {
        try_join_all(self.shards.iter().map(|shard| self.stats(shard)).collect::<Vec<_>>()).await
    }

    async fn stats(&self, shard: &Shard) -> Result<SplitStats, Error> {
        let answer = match shard.leader() {
            Some(leader) if leader.node == self.host.local.me => stats(shard),
            Some(leader) => {
                self.host.ask((leader.node, shard.id), &Body::SplitStats, QUESTION_PATIENCE).await
            }
            None => Err(no_leader()),
        };
        answer.inspect_err(|_| forward::find_leader(shard))
    }

    async fn submit(&self, change: ShardChange) -> Result<(), Error> {
        let amendment = Amendment::Shards { bucket: self.bucket, change, author: None };
        let routing = &self.host.local.routing;
        if let Applied::Changed { epoch } = routing.submit(Proposal::Amendment(amendment)).await? {
            routing.at_least(epoch, QUESTION_PATIENCE).await;
        }
        Ok(())
    }
}

fn no_leader() -> Error {
    Error::unavailable("a shard has no leader")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_split_by_their_median_size() {
        let is_due = |sizes: &[Option<u64>]| {
            is_too_large(
                &sizes
                    .iter()
                    .map(|bytes| SplitStats { bytes: *bytes, ..SplitStats::default() })
                    .collect::<Vec<_>>(),
                Some(100),
            )
        };
        assert!(is_due(&[Some(101)]));
        assert!(!is_due(&[Some(100)]));
        assert!(!is_due(&[Some(5_000), Some(3)]), "one large key does not split the bucket again");
        assert!(is_due(&[Some(120), Some(99), Some(101), Some(130)]));
        assert!(!is_due(&[Some(5_000), None]), "an estimate counts for nothing");
        assert!(!is_too_large(&[SplitStats { bytes: Some(u64::MAX), ..SplitStats::default() }], None));
    }

    #[test]
    fn weight_follows_only_large_changes() {
        let after = |weight, measured| reweighed(weight, measured, Some(100));
        assert_eq!([0, 190, 200, 1_000_000].map(|measured| after(1, Some(measured))), [1, 1, 2, 255]);
        assert_eq!([130, 140, 340, 350].map(|measured| after(2, Some(measured))), [1, 2, 2, 4]);
        assert_eq!(after(7, None), 7, "a new leader has no rate yet");
    }
}
