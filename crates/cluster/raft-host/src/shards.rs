//! All shards of strong buckets on one node, and the way of requests and messages to them.

mod operations;
mod reports;
mod timer;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position};
use slipring_replica::View;
use slipring_requests::{LocalNode, Pipeline, Requests, ShardLeaders, ShardRouter, check_resolved};
use slipring_service::keyspace::Waiter;
use slipring_storage::{RecordSpace, Unreadable};
use slipring_tasks::{Boxed, join_all, try_join_all, warn_limited};
use slipring_wire::Packed;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::generations::{Generations, Stage};
use crate::host::ShardHost;
use crate::job::Task;
use crate::lead_observer::ObserveLead;
use crate::message::{Body, ShardId};
use crate::metrics::Metrics;
use crate::node_heartbeats::{self};
use crate::queues::Event;
use crate::replica::{ReplicaContext, no_other_copy, overlap};
use crate::seen_time::SeenTime;
use crate::shard::{BucketShards, ReadyLists, Report, Shard};
use crate::sizes::ShardSizes;
use crate::store::Store;
use crate::uses::UseKeeper;
use crate::wake_ups::{WakeUp, WakeUps};
use crate::{admin, driver, fill, forward, receive, supervise, transactions, unsafe_recovery, uses};

/// The interval of heartbeats. One timer serves all shards, so that their messages share frames.
const TICK: Duration = Duration::from_millis(100);
/// The interval at which a node looks for shards that need an unsafe recovery, and for leaders that it cannot reach.
const RECOVERY_TICKS: u32 = 10;
/// A node that is stopping waits this long for its leadership transfers.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(1);

/// The shards of all strong buckets.
pub struct Shards {
    host: Arc<ShardHost>,
    ready: Arc<ReadyLists>,
    uses: Arc<UseKeeper>,
    buckets: ArcSwap<BTreeMap<BucketId, BucketShards>>,
    /// The shards that have split, until they have retired and have no jobs.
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
            seen_time: SeenTime::default(),
            is_stopping: AtomicBool::new(false),
            requests: OnceLock::new(),
            observe_lead: OnceLock::new(),
            local,
        });
        Ok(Arc::new(Self {
            host,
            ready: Arc::new(ReadyLists::new(driver::count())),
            uses: Arc::default(),
            buckets: ArcSwap::default(),
            ancestors: Mutex::default(),
            splitting: Mutex::default(),
            has_any: Notify::new(),
        }))
    }

    /// Calls `observe` whenever this node begins to lead a shard. Call it once, before [`Self::start`].
    pub fn observe_leads(&self, observe: ObserveLead) {
        self.host.observe_lead.get_or_init(|| observe);
    }

    /// Starts the workers, and takes the requests for strong buckets from now on.
    pub fn start(self: &Arc<Self>, requests: &Arc<Requests>) {
        self.host.requests.get_or_init(|| Arc::clone(requests));
        let (local, view) = (&self.host.local, self.host.local.view());
        for id in self.host.generations.shards().into_iter().filter(|id| view.layout.has_deleted(id.bucket)) {
            local.peering.tasks.run(
                "removal of a shard",
                supervise::run(Shard::new(
                    Arc::clone(&self.host),
                    Arc::clone(&self.ready),
                    Store { id, splits: 0 },
                    None,
                )),
            );
        }
        self.adopt(&view);
        self.uses.load(&self.host, &view);
        requests.route_with(Arc::downgrade(self) as Weak<dyn ShardRouter>);
        for number in 0..self.ready.drivers.len() {
            local.peering.tasks.run(
                "driver of shards",
                driver::run(Arc::clone(&self.host), Arc::clone(&self.ready), number),
            );
        }
        local
            .peering
            .tasks
            .run("forwarding to leaders", forward::run(Arc::clone(&self.host), Arc::clone(&self.ready)));
        local.peering.tasks.run("timer of shards", Arc::clone(self).run_timer());
    }

    /// Adds the shards of a view before requests use it.
    pub fn adopt(&self, view: &View) {
        uses::configure(view);
        let before = self.buckets.load();
        let mut buckets = BTreeMap::new();
        let mut splits = Vec::new();
        for (&bucket, entry) in view.layout.buckets() {
            let Some((count, first)) = entry.policy.shards.zip(view.layout.first_shards(bucket)) else {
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

    /// Starts all `of` shards of a bucket that was created with `first` shards.
    fn start_shards(&self, bucket: BucketId, first: u8, of: u8, parents: &[Arc<Shard>]) -> BucketShards {
        let tasks = &self.host.local.peering.tasks;
        let start = |number: u8| {
            let store = Store { id: ShardId { bucket, number, of }, splits: (of / first).ilog2() };
            let parent = parents.get(usize::from(number / 2)).map(Arc::as_ref);
            let shard = Shard::new(Arc::clone(&self.host), Arc::clone(&self.ready), store, parent);
            tasks.run("shard", supervise::run(Arc::clone(&shard)));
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

    /// Handles the messages of one tick of a member.
    pub fn receive_all(&self, from: NodeId, messages: &Packed<1>) {
        let Some(rows) = messages.rows() else { return self.note_invalid(from) };
        for [message] in rows {
            self.receive(from, 0, message);
        }
    }

    fn note_invalid(&self, from: NodeId) {
        self.host.metrics.invalid_messages.inc();
        warn_limited!(peer = %from.short(), "a message about a shard cannot be read; upgrade the older node");
    }

    /// Handles a message of a member.
    pub fn receive(&self, from: NodeId, id: u64, message: &[u8]) {
        let Ok(((shard, body), rest)) = postcard::take_from_bytes::<(ShardId, Body)>(message) else {
            return self.note_invalid(from);
        };
        // A request with an answer carries neither epoch nor time, and a message of the previous release carries no time.
        let (epoch, rest) = postcard::take_from_bytes(rest).unwrap_or((0, &[]));
        self.host.seen_time.note(&self.host.local, postcard::from_bytes(rest).unwrap_or(0));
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
            // This node has another layout. The sender repeats all messages that expect no answer.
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

    /// A new waiter, for a client that may wait for a change of keys.
    #[must_use]
    pub fn waiter(&self) -> WakeUp {
        let (local, number) = (&self.host.local, self.host.next_job.fetch_add(1, Ordering::Relaxed));
        self.host.wake_ups.add(Waiter { since_ms: local.peering.time.agreed_ms(), node: local.me, number })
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

    /// Transfers the leadership of all shards to other replicas, because this node is stopping.
    pub fn hand_over(&self) -> Boxed<'_, ()> {
        Boxed::new(async move {
            self.host.is_stopping.store(true, Ordering::Relaxed);
            uses::share(&self.host);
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

    /// Answers all requests that are left, refuses later ones, and saves the uses of keys. A flush of the engine should follow.
    pub fn stop(&self) {
        let stopped = Error::unavailable("the node has stopped; nothing was done: use another node");
        self.for_each(|shard| shard.end(stopped.clone()));
        self.uses.save(&self.host, usize::MAX);
    }

    fn of(&self, bucket: BucketId) -> Result<Vec<Arc<Shard>>, Error> {
        self.buckets.load().get(&bucket).map(|all| all.to_vec()).ok_or_else(|| {
            match self.host.local.view().bucket(bucket) {
                Some(known) => slipring_requests::needs_strong(&known.bucket.name, "a revision or a watch"),
                None => no_bucket(),
            }
        })
    }

    /// Wakes a replica once the layout `epoch`, which deletes or splits its shard, is visible. Neither change can wait for a tick.
    fn wake_after(&self, shard: Arc<Shard>, epoch: u64) {
        self.host.local.peering.tasks.spawn("end of a shard", async move {
            shard.host.local.routing.at_least(epoch, Duration::from_secs(3_600)).await;
            shard.wake_replica();
        });
    }

    /// Queues a pipeline for its leader. With `may_lock`, the local replica may answer the first reads at once.
    fn route(&self, mut pipeline: Box<Pipeline>, may_lock: bool) {
        let buckets = self.buckets.load();
        let all = buckets.get(&pipeline.bucket());
        let shard = all.and_then(|all| all.get(usize::from(pipeline.place(all.len() as u8))));
        let shard =
            match self.host.local.peering.check_undisputed().and_then(|()| shard.ok_or_else(no_bucket)) {
                Ok(shard) => shard,
                Err(error) => return pipeline.answer(self.host.requests(), Err(error)),
            };
        if may_lock && !pipeline.begins_across_shards() && shard.read_as_leader(&mut pipeline) {
            return pipeline.answer(self.host.requests(), Ok(()));
        }
        let rest =
            pipeline.answer_first(self.host.requests(), |item| may_lock.then(|| shard.read_here(item))?);
        let Some(pipeline) = rest else { return };
        if pipeline.begins_elsewhere() {
            return self.resume(pipeline);
        }
        if pipeline.begins_across_shards()
            && let Some(all) = all
        {
            return transactions::begin(Arc::clone(all), pipeline);
        }
        let (deadline, epoch) = (pipeline.deadline(), pipeline.epoch());
        shard.submit(Task::Pipeline(pipeline), deadline, epoch);
    }
}

impl ShardRouter for Shards {
    fn submit(&self, pipeline: Box<Pipeline>) {
        self.route(pipeline, true);
    }

    fn resume(&self, pipeline: Box<Pipeline>) {
        self.route(pipeline, false);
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

fn converted() -> Error {
    Error::new(
        ErrorKind::Conflict,
        "the bucket was converted; read the keys again, and go on from their new revisions",
    )
}

fn no_bucket() -> Error {
    Error::new(ErrorKind::Invalid, "there is no such bucket; create it first")
}
