//! All shards of strong buckets on one node, and their timer.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use slipring_model::{BucketId, Error, ErrorKind, Feature, NodeId, PartitionId, Position};
use slipring_raft::NODE_HEARTBEAT_TICKS;
use slipring_replica::View;
use slipring_requests::{
    LocalNode, Pipeline, Region, Requests, ShardAddress, ShardLeaders, ShardRequest, ShardRouter,
    check_resolved,
};
use slipring_ring::MoveId;
use slipring_service::keyspace::Waiter;
use slipring_storage::{RecordSpace, Unreadable};
use slipring_tasks::{Boxed, coarse_sleep, warn_limited};
use slipring_wire::{OwnShard, ShardLoad};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::backup::ShardBackup;
use crate::generations::{Generations, Stage};
use crate::host::ShardHost;
use crate::job::Task;
use crate::load::Counted;
use crate::message::{AdminTask, Body, ShardId};
use crate::metrics::Metrics;
use crate::node_heartbeats::{self, SleepTick};
use crate::queues::Event;
use crate::replica::{ReplicaContext, no_other_copy, overlap};
use crate::shard::{BucketShards, Report, Shard};
use crate::sizes::ShardSizes;
use crate::store::Store;
use crate::wake_ups::{WakeUp, WakeUps};
use crate::watch::{BucketWatch, Watch, WatchCursor, Watched};
use crate::{
    admin, fill, forward, reachability, receive, splitter, supervise, transactions, unsafe_recovery,
};

/// The interval of heartbeats. One timer serves all shards, so that their messages share frames.
const TICK: Duration = Duration::from_millis(100);
/// The interval at which a node looks for shards that need an unsafe recovery, and for leaders that it cannot reach.
const RECOVERY_TICKS: u32 = 10;
/// A node that stops waits so long for its successors.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(1);

/// The shards of all strong buckets.
pub struct Shards {
    host: Arc<ShardHost>,
    buckets: ArcSwap<BTreeMap<BucketId, BucketShards>>,
    /// The shards whose buckets have more now, until they have retired and have no jobs.
    ancestors: Mutex<Vec<Arc<Shard>>>,
    /// The buckets for which this node takes a step of a split.
    splitting: Mutex<BTreeSet<BucketId>>,
    /// Wakes the timers, which rest while there is no strong bucket.
    has_any: Notify,
}

impl Shards {
    /// Creates the shards of a node. The logs of one bucket keep `log_entries` entries.
    ///
    /// # Errors
    /// The notes on earlier replicas cannot be read.
    pub fn new(
        local: &LocalNode,
        log_entries: u64,
        registry: &mut Registry,
    ) -> Result<Arc<Self>, slipring_storage::Error> {
        let local = local.clone();
        let host = Arc::new(ShardHost {
            metrics: Metrics::register(registry),
            generations: Generations::open(local.stores.meta.clone())?,
            log_entries,
            next_job: AtomicU64::new(local.peering.own.incarnation << 40),
            wake_ups: WakeUps::default(),
            sizes: ShardSizes::default(),
            is_stopping: AtomicBool::new(false),
            requests: OnceLock::new(),
            local,
        });
        Ok(Arc::new(Self {
            host,
            buckets: ArcSwap::default(),
            ancestors: Mutex::default(),
            splitting: Mutex::default(),
            has_any: Notify::new(),
        }))
    }

    /// Starts the workers, and takes the requests for strong buckets from now on.
    pub fn start(self: &Arc<Self>, requests: &Arc<Requests>) {
        self.host.requests.get_or_init(|| Arc::clone(requests));
        let (local, view) = (&self.host.local, self.host.local.view());
        for id in self.host.generations.shards().into_iter().filter(|id| view.layout.has_deleted(id.bucket)) {
            local.peering.tasks.run(
                "removal of a shard",
                supervise::run(Arc::new(Shard::new(Arc::clone(&self.host), Store { id, splits: 0 }, None))),
            );
        }
        self.adopt(&view);
        requests.route_with(Arc::downgrade(self) as Weak<dyn ShardRouter>);
        local.peering.tasks.run("timer of shards", Arc::clone(self).run_timer());
    }

    /// Adds the shards of a view before requests use it.
    pub fn adopt(&self, view: &View) {
        let before = self.buckets.load();
        let mut buckets = BTreeMap::new();
        let mut splits = Vec::new();
        for (&bucket, entry) in view.layout.buckets() {
            let Some((count, first)) = entry.policy.shards().zip(view.layout.first_shards(bucket)) else {
                continue;
            };
            let oldest = || {
                self.start_shards(bucket, first, self.oldest_count(bucket).unwrap_or(count).min(count), &[])
            };
            let mut shards = before.get(&bucket).cloned().unwrap_or_else(oldest);
            while shards.len() < usize::from(count) {
                let halves = self.start_shards(bucket, first, 2 * shards.len() as u8, &shards);
                self.ancestors.lock().extend(shards.iter().cloned());
                splits.push((std::mem::replace(&mut shards, Arc::clone(&halves)), halves));
            }
            buckets.insert(bucket, shards);
            self.has_any.notify_one();
        }
        let ancestors = self.ancestors.lock().clone();
        for shard in before.values().flat_map(|all| all.iter()).chain(&ancestors) {
            let lost = shard.leader().filter(|leader| {
                leader.node != self.host.local.me && unsafe_recovery::is_lost(view, leader.node)
            });
            lost.inspect(|leader| shard.queues.lock().lose(leader.node, &mut shard.answers()));
        }
        self.buckets.store(Arc::new(buckets));
        self.host.sizes.adopt(&view.layout);
        for (parents, halves) in splits {
            for parent in parents.iter() {
                parent.give_way(&halves);
                self.wake_after(Arc::clone(parent), view.epoch());
            }
        }
        self.ancestors.lock().retain(|shard| view.bucket(shard.id.bucket).is_some());
        for shard in before
            .values()
            .flat_map(|all| all.iter())
            .chain(&ancestors)
            .filter(|shard| view.bucket(shard.id.bucket).is_none())
        {
            let is_converted = view.layout.conversions().current_id(shard.id.bucket) != shard.id.bucket;
            shard.end(if is_converted { converted() } else { no_bucket() });
            self.wake_after(Arc::clone(shard), view.epoch());
        }
    }

    /// Starts so many shards of a bucket that was created with `first`.
    fn start_shards(&self, bucket: BucketId, first: u8, of: u8, parents: &[Arc<Shard>]) -> BucketShards {
        let tasks = &self.host.local.peering.tasks;
        let start = |number: u8| {
            let store = Store { id: ShardId { bucket, number, of }, splits: (of / first).ilog2() };
            let parent = parents.get(usize::from(number / 2)).map(Arc::as_ref);
            let shard = Arc::new(Shard::new(Arc::clone(&self.host), store, parent));
            tasks.run("shard", supervise::run(Arc::clone(&shard)));
            tasks.run("forwarding to a shard", forward::run(Arc::clone(&shard)));
            tasks.run("filling of a shard", fill::run(Arc::clone(&shard)));
            shard
        };
        (0..of).map(start).collect()
    }

    /// The number of shards that a bucket had when the oldest log of this node began.
    fn oldest_count(&self, bucket: BucketId) -> Option<u8> {
        let generations = &self.host.generations;
        let has_log = |id: &ShardId| {
            id.bucket == bucket && generations.get(*id).is_some_and(|note| note.stage != Stage::Removed)
        };
        generations.shards().into_iter().filter(has_log).map(|id| id.of).min()
    }

    /// Calls `visit` with all shards and their ancestors.
    fn for_each(&self, visit: impl FnMut(&Arc<Shard>)) {
        let ancestors = self.ancestors.lock().clone();
        self.buckets.load().values().flat_map(|all| all.iter()).chain(&ancestors).for_each(visit);
    }

    /// Handles a message of a member.
    pub fn receive(&self, from: NodeId, id: u64, message: &[u8]) {
        let Ok(((shard, body), rest)) = postcard::take_from_bytes::<(ShardId, Body)>(message) else {
            self.host.metrics.invalid_messages.inc();
            return warn_limited!(peer = %from.short(), "a message about a shard cannot be read; upgrade the older node");
        };
        let epoch = postcard::from_bytes(rest).unwrap_or(0);
        let buckets = self.buckets.load();
        let find = |id: ShardId| match buckets.get(&id.bucket)?.get(usize::from(id.number)) {
            Some(shard) if shard.id == id => Some(Cow::Borrowed(shard)),
            _ => self.ancestors.lock().iter().find(|shard| shard.id == id).cloned().map(Cow::Owned),
        };
        if let Body::NodeHeartbeat(replicas) = body {
            for (id, last) in replicas {
                if let Some(shard) = find(id) {
                    node_heartbeats::receive(&shard, from, last);
                }
            }
            return;
        }
        match find(shard) {
            Some(shard) => receive::receive(&shard, (from, id), body, epoch),
            // This node has another layout. The sender repeats all messages that are no questions.
            None if id != 0 => {
                self.host.local.peering.answer(
                    from,
                    id,
                    Error::unavailable("this node does not know that shard").into(),
                );
            }
            None => {}
        }
    }

    /// Notes that the connection to a peer has ended.
    pub fn peer_lost(&self, peer: NodeId) {
        self.for_each(|shard| {
            shard.queues.lock().lose(peer, &mut shard.answers());
            shard.post(Event::Disconnected(peer));
        });
    }

    /// The current revision of the shard with the key of this name.
    ///
    /// # Errors
    /// `Invalid`: the bucket is not strong. `Unavailable`: the shard has no leader.
    pub fn revision(&self, bucket: BucketId, name: Bytes) -> Boxed<'_, Result<u64, Error>> {
        despite_splits(move || {
            let name = name.clone();
            async move {
                let all = self.of(bucket)?;
                let number = Position::of(&name).shard(all.len() as u8);
                admin::revision_of(all.get(usize::from(number)).ok_or_else(no_bucket)?, name).await
            }
        })
    }

    /// Returns once this node knows a leader with every acknowledged write, for each shard of a region. Does nothing for a quorum
    /// bucket.
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader.
    pub fn confirm_leaders<'a>(
        &'a self,
        bucket: BucketId,
        region: &'a Region,
    ) -> Boxed<'a, Result<(), Error>> {
        despite_splits(move || async move {
            let all = self.of(bucket).unwrap_or_default();
            let within = all.iter().filter(|shard| region.within(&shard.id.range()).next().is_some());
            try_join_all(within.map(|shard| admin::revision(shard))).await.map(drop)
        })
    }

    /// Prepares a scan or a count: as [`Shards::confirm_leaders`], but a known leader that confirms its own answers is not asked.
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader.
    pub fn find_leaders<'a>(&'a self, bucket: BucketId, region: &'a Region) -> Boxed<'a, Result<(), Error>> {
        let are_known = self.host.local.view().layout.uses(Feature::ConfirmedRanges)
            && self
                .buckets
                .load()
                .get(&bucket)
                .into_iter()
                .flat_map(|all| all.iter())
                .all(|shard| shard.leader().is_some());
        if are_known { Boxed::new(async { Ok(()) }) } else { self.confirm_leaders(bucket, region) }
    }

    /// Returns once the leaders of a bucket have applied all writes that have begun, with their highest revision. A quorum bucket has 0.
    ///
    /// # Errors
    /// A shard has no leader.
    pub fn barrier(&self, bucket: BucketId) -> Boxed<'_, Result<u64, Error>> {
        despite_splits(move || async move {
            let all = self.of(bucket).unwrap_or_default();
            let outcomes =
                try_join_all(all.iter().map(|shard| admin::run(shard, AdminTask::Barrier))).await?;
            Ok(outcomes.iter().map(|outcome| outcome.revision).max().unwrap_or(0))
        })
    }

    /// Whether a request on a strong bucket waits for its answer.
    #[must_use]
    pub fn has_in_flight(&self, bucket: BucketId) -> bool {
        self.of(bucket).is_ok_and(|all| {
            all.iter().any(|shard| {
                shard.queues.lock().len() > 0
                    || shard.slot.is_locked()
                    || shard.coordinated.lock().running() > 0
            })
        })
    }

    /// Deletes every key of a region that was acknowledged before the call. Adds their number to `deleted`.
    ///
    /// # Errors
    /// `Unavailable`: nothing was done. `OutcomeUnknown`: some keys may be gone.
    pub fn clear<'a>(
        &'a self,
        bucket: BucketId,
        region: &'a Region,
        deleted: &'a AtomicU64,
    ) -> Boxed<'a, Result<(), Error>> {
        despite_splits(move || async move {
            let all = self.of(bucket)?;
            let is_whole = |shard: &Arc<Shard>| region.within(&shard.id.range()).eq([shard.id.range()]);
            if all.len() > 1
                && all.iter().all(is_whole)
                && self.host.local.view().layout.uses(Feature::CrossShardTransactions)
            {
                deleted.fetch_add(transactions::flush(all.into()).await?, Ordering::Relaxed);
                return Ok(());
            }
            self.confirm_leaders(bucket, region).await?;
            for shard in all {
                for range in region.within(&shard.id.range()).collect::<Vec<_>>() {
                    admin::clear(&shard, range, deleted).await?;
                }
            }
            Ok(())
        })
    }

    /// Returns once the keys that a flush has deleted in a region have no records. Does nothing for a quorum bucket.
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader, or cannot remove them.
    pub fn await_flush<'a>(&'a self, bucket: BucketId, region: &'a Region) -> Boxed<'a, Result<(), Error>> {
        despite_splits(move || async move {
            let mut all = self.of(bucket).unwrap_or_default();
            let has_marks = self.host.local.view().layout.uses(Feature::FlushMarks);
            all.retain(|shard| has_marks && region.within(&shard.id.range()).next().is_some());
            try_join_all(all.iter().map(|shard| admin::await_flush(shard))).await.map(drop)
        })
    }

    /// A line for each shard that this node migrates to the present format.
    #[must_use]
    pub fn migrations(&self) -> Vec<String> {
        let view = self.host.local.view();
        let describe = |shard: &Arc<Shard>| {
            let progress = (*shard.migration.lock())?;
            let bucket = &view.bucket(shard.id.bucket)?.bucket.name;
            Some(format!(
                "shard {} of the bucket {bucket} migrates to the present format: {progress}",
                shard.id.number
            ))
        };
        self.buckets.load().values().flat_map(|all| all.iter()).filter_map(describe).collect()
    }

    /// Begins a watch.
    ///
    /// # Errors
    /// `Invalid`: the bucket is not strong, or the keys are in several shards. `Forbidden`. `Unavailable`.
    pub fn watch(&self, bucket: BucketId, watched: Watched) -> Boxed<'_, Result<Watch, Error>> {
        despite_splits(move || {
            let watched = watched.clone();
            async move { Watch::begin_among(&self.of(bucket)?, watched).await }
        })
    }

    /// Begins a watch of a prefix in all shards.
    ///
    /// # Errors
    /// Those of [`Shards::watch`]. `Conflict`: the cursor is of another number of shards.
    pub fn watch_all(
        &self,
        bucket: BucketId,
        prefix: Bytes,
        after: Option<WatchCursor>,
    ) -> Boxed<'_, Result<BucketWatch, Error>> {
        despite_splits(move || {
            let (prefix, after) = (prefix.clone(), after.clone());
            async move { BucketWatch::begin(&self.of(bucket)?, prefix, after).await }
        })
    }

    /// A shard of a bucket, for a backup or a restore.
    ///
    /// # Errors
    /// `Invalid`: there is no such shard.
    pub fn backup(&self, bucket: BucketId, shard: u8) -> Result<ShardBackup, Error> {
        let shard = self.of(bucket)?.get(usize::from(shard)).cloned().ok_or_else(no_bucket)?;
        if shard.leader().is_none() {
            forward::find_leader(&shard);
        }
        Ok(ShardBackup(shard))
    }

    /// A new waiter, for a client that may wait for a change of keys.
    #[must_use]
    pub fn waiter(&self) -> WakeUp {
        let (local, number) = (&self.host.local, self.host.next_job.fetch_add(1, Ordering::Relaxed));
        self.host.wake_ups.add(Waiter { since_ms: local.peering.time.agreed_ms(), node: local.me, number })
    }

    /// Checks that this node reaches every leader that other nodes reach.
    ///
    /// # Errors
    /// The first leader that it does not reach. The text names no bucket or node, because a probe needs no login.
    pub fn check_leaders_reachable(&self) -> Result<(), String> {
        for shard in self.buckets.load().values().flat_map(|all| all.iter()) {
            let leader = shard.queues.lock().unreachable_leader;
            if leader.is_some_and(|leader| !self.host.local.peering.is_reachable(leader)) {
                return Err(format!(
                    "this node cannot reach the leader of shard {}, but other nodes can; check the network between the nodes",
                    shard.id
                ));
            }
        }
        Ok(())
    }

    /// The replicas on this node.
    #[must_use]
    pub fn own(&self) -> Vec<OwnShard> {
        self.buckets.load().values().flat_map(|all| all.iter()).filter_map(|shard| shard.own()).collect()
    }

    /// The load of the shards that this node has served lately.
    #[must_use]
    pub fn loads(&self) -> Vec<ShardLoad> {
        let now = self.host.local.now();
        self.buckets
            .load()
            .values()
            .flat_map(|all| all.iter())
            .filter_map(|shard| shard.load.rates(shard.id, now))
            .collect()
    }

    /// The number of shards without a leader whose replica on this node may have lost the end of its log.
    #[must_use]
    pub fn in_doubt(&self) -> usize {
        let waits = |shard: &&Arc<Shard>| matches!(&*shard.report.lock(), Report::Open { is_in_doubt: true, own, .. } if own.leader.is_none());
        self.buckets.load().values().flat_map(|all| all.iter()).filter(waits).count()
    }

    /// Whether all shards that follow a moving partition have its target as their voters, with this node among them.
    #[must_use]
    pub fn has_arrived(&self, view: &View, id: MoveId) -> bool {
        let (home, buckets) = ((id.table, PartitionId(id.partition)), self.buckets.load());
        let since = view.layout.holders_in(home.0, home.1).map_or(u64::MAX, |holders| holders.since);
        view.layout.shards().filter(|(.., of)| *of == home).all(|(bucket, number, _)| {
            let shard = buckets.get(&bucket).and_then(|all| all.get(usize::from(number)));
            shard.is_some_and(|shard| matches!(*shard.report.lock(), Report::Open { arrived: Some(epoch), .. } if epoch >= since))
        })
    }

    /// Prepares all replicas for the loss of a damaged table.
    ///
    /// # Errors
    /// The table must stay for now.
    pub fn give_up(&self, part: &Unreadable) -> Result<(), Error> {
        let (local, view) = (&self.host.local, self.host.local.view());
        let ancestors = self.ancestors.lock().clone();
        for shard in ancestors.iter().chain(self.buckets.load_full().values().flat_map(|all| all.iter())) {
            let (log, positions) = shard.store.places();
            let has_records =
                overlap(RecordSpace::unreadable(part, shard.id.bucket), &shard.id.range()).is_some();
            let parent = shard.lineage.parent.borrow().clone();
            if has_records
                && parent.inheritance.is_some()
                && self.host.generations.get(shard.id).is_none()
                && !shard.id.is_outlived(&view)
            {
                return Err(Error::unavailable("a shard with these records is splitting"));
            }
            let has_records = has_records && !shard.lineage.own.borrow().has_let_go();
            let note = self
                .host
                .generations
                .get_or_inherit(shard.id)
                .filter(|_| parent.has_let_go())
                .filter(|_| has_records || overlap(part.within(log), &positions).is_some());
            let is_holder = shard.id.holders(&view.layout).is_some_and(|all| all.of(local.me).is_some());
            match (note.map(|note| note.stage), ReplicaContext::of(shard, &view)) {
                (Some(Stage::Active), _) => {
                    // After a lost connection, only a request would make this node look for the leader of an idle shard.
                    if has_records && shard.leader().is_none() {
                        forward::find_leader(shard);
                    }
                    shard.with(|replica, ctx| replica.give_up(ctx, part))?
                }
                (Some(_), Some(ctx)) if has_records && is_holder && shard.leader().is_none() => {
                    forward::find_leader(shard);
                    return Err(no_other_copy(&ctx));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether a replica of a bucket is in a step now.
    #[must_use]
    pub fn is_busy(&self, bucket: BucketId) -> bool {
        self.of(bucket).is_ok_and(|all| all.iter().any(|shard| shard.slot.is_locked()))
    }

    /// Whether a replica of a bucket stays in one step for this long, besides its long runs. Blocks the thread.
    #[must_use]
    pub fn is_stuck(&self, bucket: BucketId, patience: Duration) -> bool {
        let is_stuck = |shard: &Arc<Shard>| {
            let is_excused = || shard.queues.lock().is_in_long_run(self.host.local.now());
            !is_excused() && shard.slot.try_lock_for(patience).is_none() && !is_excused()
        };
        self.of(bucket).is_ok_and(|all| all.iter().any(is_stuck))
    }

    /// The number of requests that have no answer yet.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.buckets
            .load()
            .values()
            .flat_map(|all| all.iter())
            .map(|shard| {
                let jobs: usize = shard.queues.lock().jobs_mut().map(|job| job.task.len()).sum();
                jobs + shard.coordinated.lock().running()
            })
            .sum()
    }

    /// The bytes that count against the size limit of a strong bucket, as its leaders have last reported. `None` without a limit.
    #[must_use]
    pub fn limited_bytes(&self, bucket: BucketId) -> Option<u64> {
        self.host.sizes.used_bytes(&self.host.local.view().layout, bucket)
    }

    /// Updates the gauges before they are read.
    pub fn refresh_metrics(&self) {
        let (own, metrics, me) = (self.own(), &self.host.metrics, self.host.local.me);
        let count =
            |is_counted: &dyn Fn(&OwnShard) -> bool| own.iter().filter(|own| is_counted(own)).count() as i64;
        metrics.replicas.set(own.len() as i64);
        metrics.led.set(count(&|own| own.leader == Some(me)));
        metrics.leaderless.set(count(&|own| own.is_voter && own.leader.is_none()));
        let buckets = self.buckets.load();
        let lag_ms = buckets
            .values()
            .flat_map(|all| all.iter())
            .map(|shard| shard.lag_ms.load(Ordering::Relaxed))
            .max();
        metrics.clock_lag.set((lag_ms.unwrap_or(0) / 1_000).cast_signed());
        let sleeping = buckets
            .values()
            .flat_map(|all| all.iter())
            .filter(|shard| shard.queues.lock().sleeping.is_some());
        metrics.sleeping.set(sleeping.count() as i64);
        metrics.filling.set(count(&|own| !own.is_whole));
    }

    /// Gives the lead of all shards to other replicas, because this node stops.
    pub fn hand_over(&self) -> Boxed<'_, ()> {
        Boxed::new(async move {
            self.host.is_stopping.store(true, Ordering::Relaxed);
            let (buckets, me) = (self.buckets.load_full(), self.host.local.me);
            let hand_over = async |shard: &Arc<Shard>| {
                let can_hand_over = matches!(*shard.report.lock(), Report::Open { can_hand_over: true, .. });
                shard.post(Event::Tick);
                // The successor may need the vote of this node, and its first entry may need this disk.
                while can_hand_over && shard.leader().is_none_or(|leader| leader.node == me) {
                    sleep(TICK / 50).await;
                }
            };
            let _late = tokio::time::timeout(
                HAND_OVER_PATIENCE,
                join_all(buckets.values().flat_map(|all| all.iter()).map(hand_over)),
            )
            .await;
        })
    }

    /// Answers all requests that are left, and refuses later ones.
    pub fn stop(&self) {
        let stopped = Error::unavailable("the node has stopped; nothing was done: use another node");
        self.for_each(|shard| shard.end(stopped.clone()));
    }

    fn of(&self, bucket: BucketId) -> Result<Vec<Arc<Shard>>, Error> {
        self.buckets.load().get(&bucket).map(|all| all.to_vec()).ok_or_else(|| {
            match self.host.local.view().bucket(bucket) {
                Some(known) => slipring_requests::needs_strong(&known.bucket.name, "a revision or a watch"),
                None => no_bucket(),
            }
        })
    }

    /// Wakes a replica once it sees the deletion or the split of its shard. Neither can wait for a tick.
    fn wake_after(&self, shard: Arc<Shard>, epoch: u64) {
        self.host.local.peering.tasks.spawn("end of a shard", async move {
            shard.host.local.routing.at_least(epoch, Duration::from_secs(3_600)).await;
            shard.wake_replica.notify_one();
        });
    }

    async fn run_timer(self: Arc<Self>) {
        let local = &self.host.local;
        let mut has_jobs = false;
        for ticks in (0..RECOVERY_TICKS).rev().cycle() {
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
            let view = local.view();
            for (bucket, all) in self.buckets.load().iter() {
                if all.len() > 1 || view.layout.split_stage(*bucket).is_some() {
                    transactions::tick(all);
                }
            }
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
        for (bucket, _) in view.layout.growing_buckets() {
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

    /// Queues a pipeline for its leader. Before that, `read_here` may answer its first requests.
    fn route(
        &self,
        to: ShardAddress,
        mut pipeline: Pipeline,
        read_here: impl Fn(&Shard, &mut ShardRequest) -> Option<Result<(), Error>>,
    ) {
        let buckets = self.buckets.load();
        let to = pipeline.place(to, buckets.get(&to.bucket).map_or(to.of, |all| all.len() as u8));
        let shard = buckets.get(&to.bucket).and_then(|all| all.get(usize::from(to.shard)));
        let shard =
            match self.host.local.peering.check_undisputed().and_then(|()| shard.ok_or_else(no_bucket)) {
                Ok(shard) => shard,
                Err(error) => return pipeline.answer(self.host.requests(), to, Err(error)),
            };
        let rest = pipeline.answer_first(self.host.requests(), to, |request| read_here(shard, request));
        let Some(pipeline) = rest else { return };
        if pipeline.begins_elsewhere() {
            return self.resume(to, pipeline);
        }
        if pipeline.begins_across_shards()
            && let Some(all) = buckets.get(&to.bucket)
        {
            return transactions::begin(Arc::clone(all), to, pipeline);
        }
        let (deadline, epoch) = (pipeline.deadline(), pipeline.epoch());
        shard.submit(Task::Pipeline(pipeline), deadline, epoch);
    }
}

impl ShardRouter for Shards {
    fn submit(&self, to: ShardAddress, pipeline: Pipeline) {
        self.route(to, pipeline, Shard::read_here);
    }

    fn resume(&self, to: ShardAddress, pipeline: Pipeline) {
        self.route(to, pipeline, |_, _| None);
    }
}

impl ShardLeaders for Shards {
    fn time_ms(&self, bucket: BucketId, position: Position) -> u64 {
        let buckets = self.buckets.load();
        let shard =
            buckets.get(&bucket).and_then(|all| all.get(usize::from(position.shard(all.len() as u8))));
        let lag_ms = shard.map_or(0, |shard| shard.lag_ms.load(Ordering::Relaxed));
        self.host.local.peering.time.agreed_ms().saturating_sub(lag_ms)
    }

    fn confirm_own(&self, bucket: BucketId, range: RangeInclusive<Position>) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            let mut own = self.of(bucket)?;
            own.retain(|shard| {
                overlap(Some(range.clone()), &shard.id.range()).is_some()
                    && shard.queues.lock().is_led_by(self.host.local.me)
            });
            check_resolved(&self.host.local.view(), bucket)?;
            // No other node can take over from the only voter.
            let may_serve = self.host.local.peering.may_serve();
            own.retain(|shard| {
                shard.is_unsettled.load(Ordering::Acquire)
                    || !(may_serve && shard.slot.try_lock().is_some_and(|slot| slot.is_only_copy))
            });
            try_join_all(own.iter().map(|shard| admin::revision(shard))).await.map(drop)
        })
    }

    fn leader(&self, bucket: BucketId, position: Position) -> Option<NodeId> {
        let buckets = self.buckets.load();
        let all = buckets.get(&bucket)?;
        Some(all.get(usize::from(position.shard(all.len() as u8)))?.leader()?.node)
    }
}

/// Repeats work on the shards of a bucket if they split meanwhile. This node knows their halves by then.
fn despite_splits<'a, T, F: Future<Output = Result<T, Error>> + Send>(
    work: impl Fn() -> F + Send + 'a,
) -> Boxed<'a, Result<T, Error>> {
    Boxed::new(async move {
        loop {
            match work().await {
                Err(error) if error.is_shard_split() => {}
                result => return result,
            }
        }
    })
}

fn converted() -> Error {
    Error::new(
        ErrorKind::Conflict,
        "the bucket was converted; read the keys again, and go on from their new revisions",
    )
}

fn no_bucket() -> Error {
    Error::new(ErrorKind::Invalid, "there is no such bucket; create it first")
}
