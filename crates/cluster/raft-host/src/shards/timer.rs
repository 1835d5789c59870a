//! The one timer of all shards of a node.

use std::sync::Arc;

use slipring_model::Error;
use slipring_raft::NODE_HEARTBEAT_TICKS;
use slipring_replica::View;
use slipring_tasks::coarse_sleep;
use tokio::time::sleep;

use super::{RECOVERY_TICKS, Shards, TICK};
use crate::load::Counted;
use crate::node_heartbeats::SleepTick;
use crate::shard::Shard;
use crate::{reachability, splitter, transactions, unsafe_recovery};

impl Shards {
    pub(super) async fn run_timer(self: Arc<Self>) {
        let local = &self.host.local;
        let mut has_jobs = false;
        for (ticks, all_ticks) in (0..RECOVERY_TICKS).rev().cycle().zip(1..) {
            if self.buckets.load().is_empty() {
                self.has_any.notified().await;
            }
            let next_tick = coarse_sleep(TICK);
            if std::mem::take(&mut has_jobs) {
                sleep(TICK / 2).await;
                self.for_each(|shard| shard.end_late(local.now()));
            }
            next_tick.await;
            let mut sleep_tick = SleepTick::begin(&self.host, ticks % NODE_HEARTBEAT_TICKS == 0);
            self.for_each(|shard| {
                shard.watches.lock().tick();
                if !sleep_tick.take_for(shard) {
                    has_jobs |= shard.queues.lock().len() > 0;
                    shard.end_late(local.now());
                    shard.tick();
                }
                if ticks == 0 {
                    shard.load.add(Counted::Unled, usize::from(!shard.queues.lock().is_led_by(local.me)));
                    shard.load.sample(local.now());
                    reachability::probe(shard);
                }
                if ticks == 0 && shard.leader().is_none() {
                    let look = unsafe_recovery::attempt(Arc::clone(shard));
                    // The next interval tries again.
                    local.peering.tasks.spawn("unsafe recovery of a shard", async { drop(look.await) });
                }
            });
            sleep_tick.finish();
            self.host.seen_time.forget_if_wrong(local);
            let view = local.view();
            for (bucket, all) in self.buckets.load().iter() {
                if all.len() > 1 || view.layout.split_stage(*bucket).is_some() {
                    transactions::tick(all);
                }
                if view.layout.shard_bytes(*bucket).is_some() {
                    all.iter().for_each(|shard| shard.load.ask_for_sample());
                }
            }
            self.uses.tick(&self.host, &view, all_ticks);
            if ticks == 0 {
                self.advance_splits(&view);
            }
        }
    }

    fn advance_splits(self: &Arc<Self>, view: &View) {
        let is_done = |shard: &mut Arc<Shard>| {
            shard.lineage.own.borrow().is_retired
                && shard.id.is_outlived(view)
                && shard.queues.lock().len() == 0
        };
        let done: Vec<_> = self.ancestors.lock().extract_if(.., is_done).collect();
        done.iter().for_each(|shard| shard.end(Error::shard_split()));
        for (bucket, auto) in view.layout.growing_buckets() {
            // Only a bucket that has split is placed by the weights of its shards.
            if !view.layout.expects_split(bucket) && auto.splits_after(0) == 0 {
                continue;
            }
            let Some(all) = self.buckets.load().get(&bucket).cloned() else { continue };
            if all.first().is_some_and(|first| first.queues.lock().is_led_by(self.host.local.me))
                && self.splitting.lock().insert(bucket)
            {
                let own = Arc::clone(self);
                self.host.local.peering.tasks.spawn("split of shards", async move {
                    splitter::advance(&own.host, bucket, &all).await;
                    own.splitting.lock().remove(&bucket);
                });
            }
        }
    }
}
