//! Requests of clients: this node answers each one alone, coordinates it, or forwards it to its coordinator.
//!
//! A read runs on this node if it is a replica. A change runs on the first healthy replica of its key. While nodes
//! disagree on that replica, the candidates take turns (`claims`). So, without failures, each change sees the previous ones.

pub(crate) mod item;
pub(crate) mod pipeline;
pub(crate) mod shared_transaction;
pub(crate) mod transactor;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use crate::absences::Absences;
use crate::batch::Batch;
use crate::batching::shared::SharedBatches;
use crate::call::CallOptions;
use crate::hot_keys::HotKeys;
use crate::in_flight::Entry;
use crate::in_flight::table::Table;
use crate::labels::check_epoch;
use crate::local_node::LocalNode;
use crate::metrics::RequestMetrics;
use crate::operation::Operation;
use crate::operation::events::Events;
use crate::operation::services::Services;
use crate::params::{Origin, RequestParams};
use crate::stand_ins;
use crate::target::Target;
use crate::tenures::Tenures;
use bytes::Bytes;
use pipeline::ShardRouter;
use slipring_clients::Quotas;
use slipring_clients::{ClientLimits, Clients, Held};
use slipring_clients::{Load, Waiting};
use slipring_model::bucket::{Durability, EngineKind};
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind, Moment, NodeId, limits};
use slipring_replica::too_late;
use slipring_service::Access;

/// The most long transactions that run at once for replicated keys. Each takes a thread and a processor.
const LONG_RUNS_MAX: usize = 4;

/// Stores hints: notes of replicas that lack the newest value of a key.
pub trait HintSink: Send + Sync {
    /// Stores the hint that `target` lacks the newest value of `key`.
    fn keep(&self, target: NodeId, bucket: BucketId, key: &Bytes);
}

/// The requests of clients, and the requests of peers that this node coordinates.
pub struct Requests {
    /// The parts of the node that requests use.
    pub local: LocalNode,
    /// The limits on the resources of clients.
    pub clients: Clients,
    /// The limits of each user, if there are any.
    pub quotas: Option<Quotas>,
    /// Counters.
    pub metrics: RequestMetrics,
    /// The keys that clients use most.
    pub hot_keys: HotKeys,
    pub(crate) buckets_memory: parking_lot::Mutex<Held>,
    pub(crate) services: Services,
    pub(crate) hints: Arc<dyn HintSink>,
    pub(crate) shards: OnceLock<Weak<dyn ShardRouter>>,
    pub(crate) in_flight: Table<Entry>,
    pub(crate) shared_batches: SharedBatches,
    pub(crate) load: Load,
    pub(crate) tenures: Tenures,
    pub(crate) absences: Absences,
    /// Large keys are read into their summaries by one task at a time, so that other tasks wait for one piece at most.
    pub(crate) summarizing: tokio::sync::Mutex<()>,
    pub(crate) long_runs: tokio::sync::Semaphore,
    /// Whether the node has stopped. Its handles may outlive it.
    is_closed: AtomicBool,
}

impl Requests {
    /// Accepts requests of these services, within the limits on clients.
    #[must_use]
    pub fn new(
        local: LocalNode,
        (services, limits): (Services, ClientLimits),
        hints: Arc<dyn HintSink>,
        metrics: RequestMetrics,
    ) -> Self {
        let incarnation = local.peering.own.incarnation;
        let clients = Clients::new(limits, slipring_storage::memory_of_process());
        Self {
            tenures: Tenures::new(local.me, local.view()),
            absences: Absences::default(),
            local,
            quotas: Quotas::new(clients.limits.user, &clients.memory),
            buckets_memory: parking_lot::Mutex::new(clients.budget.buckets().held()),
            clients,
            metrics,
            hot_keys: HotKeys::default(),
            services,
            hints,
            shards: OnceLock::new(),
            in_flight: Table::new(incarnation),
            shared_batches: SharedBatches::default(),
            load: Load::default(),
            summarizing: tokio::sync::Mutex::default(),
            long_runs: tokio::sync::Semaphore::new(LONG_RUNS_MAX),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Rejects all further requests of this node's clients.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Checks that the node has not stopped.
    ///
    /// # Errors
    /// `Unavailable`: it has.
    #[inline(always)]
    pub fn check_open(&self) -> Result<(), Error> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the node has stopped; nothing was done: use a node that runs"));
        }
        Ok(())
    }

    /// Counts a request of a client of this node that has no answer yet. `is_alone`: it needs no other node.
    #[inline]
    pub(crate) fn accept(&self, is_alone: bool) -> Waiting {
        if is_alone { &self.metrics.answered_alone } else { &self.metrics.coordinated }.inc();
        self.load.add()
    }

    /// Whether a request needs neither another node nor the disk.
    #[inline(always)]
    pub(crate) fn can_answer_now(&self, target: Target<'_>, access: Access) -> bool {
        let (peering, policy) = (&self.local.peering, &target.bucket.bucket.policy);
        let waits_for_disk = access != Access::Read && policy.durability == Durability::Fsync;
        let is_alone = match access {
            Access::Read => target.place.alone().is_some(),
            _ => self.tenures.is_uncontested(target.place),
        };
        if !is_alone || waits_for_disk {
            return false;
        }
        // The only copy in memory is as good as ever while the disk hangs.
        if policy.engine == EngineKind::Memory { peering.is_agreed() } else { peering.may_serve() }
    }

    #[inline(always)]
    pub(crate) fn publish(&self, events: Option<&Events>) {
        if let Some(events) = events.filter(|events| !events.is_empty()) {
            self.publish_each(events);
        }
    }

    fn publish_each(&self, events: &Events) {
        let view = self.local.routing.load();
        let layout = &view.layout;
        // The number of a deleted bucket is forgotten, and its id may be the number of another.
        for (bucket, event) in events.iter().filter(|(bucket, _)| view.bucket(*bucket).is_some()) {
            self.local.events.happened(layout.key_events(), layout.databases().number_of(*bucket), event);
        }
    }

    /// The parameters of a request. Its time limit counts from `began`.
    #[inline(always)]
    pub(crate) fn params(
        &self,
        target: Target<'_>,
        access: Access,
        options: &CallOptions,
        began: Moment,
    ) -> RequestParams {
        let limit = self.local.timeouts.request;
        let deadline = began.after(options.deadline.map_or(limit, |asked| asked.min(limit)));
        let stays_here = options.stays_here;
        let is_read = access == Access::Read;
        RequestParams {
            bucket: target.bucket.bucket.id,
            epoch: target.view.epoch(),
            access,
            is_read,
            is_transaction: false,
            read_acks: options.read_acks,
            write_acks: options.write_acks,
            began,
            deadline,
            stays_here,
            is_free: stays_here || is_read,
            origin: Origin::Client,
            is_sequence: false,
        }
    }

    /// Sends each request of a batch to a replica that was not tried yet, in order. `refusal` is the error of the last replica.
    pub(crate) fn submit(self: &Arc<Self>, mut batch: Batch, tried: &[NodeId], refusal: Option<Error>) {
        // The layout may have changed since the batch was formed, and its keys may no longer have the same replicas.
        if batch.is_shared {
            return batch.split().for_each(|own| self.submit(own, tried, refusal.clone()));
        }
        if batch.params.access != Access::Read && self.local.now() >= batch.params.deadline {
            return self.answer(batch, Err(refusal.unwrap_or_else(too_late)));
        }
        let view = self.local.routing.load();
        let RequestParams { bucket, epoch, .. } = batch.params;
        let target = match check_epoch(&view, bucket, epoch)
            .and_then(|()| Target::of(&view, bucket, batch.position()))
        {
            Ok(target) => target,
            Err(error) => return self.answer(batch, Err(error)),
        };
        self.local.stores.budget.serves();
        if self.is_full() {
            let message = "too many requests are under way on this node; back off";
            return self.answer(batch, Err(Error::new(ErrorKind::Overloaded, message)));
        }
        let replica = self.coordinator(target, &batch.params, tried);
        match replica
            .or_else(|| stand_ins::coordinator(&self.local, target, &mut batch, tried, refusal.as_ref()))
        {
            Some(node) if node == self.local.me && replica.is_none() && !batch.params.is_read => {
                self.write_as_stand_in(target, batch)
            }
            Some(node) if node == self.local.me => self.coordinate(target, batch),
            Some(node) => self.forward(batch, node, tried, view.epoch()),
            None => {
                let peering = &self.local.peering;
                let refusal =
                    refusal.or_else(|| peering.check_undisputed().and_then(|()| peering.check_disk()).err());
                let refusal =
                    refusal.or_else(|| peering.starts.may_lack_writes().then(crate::failure::outdated));
                let error =
                    refusal.unwrap_or_else(|| Error::unavailable("no replica of the key can be reached; nothing was done: try again, and see `slipring status`"));
                self.answer(batch, Err(error));
            }
        }
    }

    pub(crate) fn coordinator(
        &self,
        target @ Target { bucket, place, .. }: Target<'_>,
        params: &RequestParams,
        tried: &[NodeId],
    ) -> Option<NodeId> {
        let LocalNode { me, peering, .. } = &self.local;
        let policy = &bucket.bucket.policy;
        let may_serve = self.local.may_read(bucket, place);
        // A peer that chooses a next replica may already know that the move has ended.
        let has_copy = place.is_held_by(*me) || params.origin == Origin::Peer && place.mine.is_some();
        if has_copy && may_serve && params.is_free && !tried.contains(me) {
            return Some(*me);
        }
        let is_up = |node: NodeId| if node == *me { may_serve } else { peering.is_reachable(node) };
        let usable = |node: &NodeId| is_up(*node) && !tried.contains(node);
        let best = || place.members().find(|node| usable(node) && !peering.is_doubtful(*node));
        let has_room = |node: &NodeId| params.access == Access::Read || self.local.has_room(*node, policy);
        let roomy =
            place.members().find(|node| usable(node) && !peering.is_doubtful(*node) && has_room(node));
        roomy
            .or_else(best)
            .or_else(|| place.members().find(usable))
            .filter(|node| node == me || !params.stays_here)
            // This comes last, because the cluster may still refuse this start, and then never gets its writes.
            .or_else(|| (!tried.contains(me) && self.may_answer_alone(target, params)).then_some(*me))
    }

    /// Whether this node may coordinate requests before the cluster has agreed to its start. Its copy may have been rolled back,
    /// so it must not count towards a larger quorum.
    pub(crate) fn may_answer_alone(&self, target: Target<'_>, params: &RequestParams) -> bool {
        params.read_acks.max(params.write_acks).is_none_or(|acks| acks == 1)
            && self.local.may_serve_alone(target.view, params.bucket, target.place)
    }

    /// Passes a request to another replica. It could not run on this node's copy, and it had no effect.
    pub(crate) fn pass_on(self: &Arc<Self>, batch: Batch, reason: &Error) {
        let error = match reason.kind {
            ErrorKind::Overloaded => reason.clone(),
            _ => Error::unavailable(reason.message.clone()),
        };
        if batch.params.stays_here {
            return self.answer(batch, Err(error));
        }
        self.submit(batch, &[self.local.me], Some(error));
    }

    /// Starts requests again once this node uses the layout `epoch`. They have had no effect so far.
    pub(crate) fn submit_again(self: &Arc<Self>, batch: Batch, epoch: u64) {
        let requests = Arc::clone(self);
        self.metrics.restarted.inc_by(batch.len() as u64);
        self.local.peering.tasks.spawn("request of an older layout", async move {
            let patience = batch.params.deadline.since(requests.local.now());
            if requests.local.routing.at_least(epoch, patience).await {
                return requests.submit(batch, &[], None);
            }
            let error = Error::unavailable("the layout is changing; nothing was done, try again");
            requests.answer(batch, Err(error));
        });
    }

    /// Answers the clients of all requests that have not left a batch.
    pub(crate) fn answer(&self, mut batch: Batch, result: Result<(), Error>) {
        for index in 0..batch.len() {
            self.answer_member(&mut batch, index, result.clone());
        }
    }

    /// Answers the client of a request in a batch, unless the request has left it.
    #[inline]
    pub(crate) fn answer_member(&self, batch: &mut Batch, index: usize, result: Result<(), Error>) {
        if let Some(operation) = batch.operations.get(index) {
            self.answer_in_place(operation, result);
            batch.operations.remove(index);
        }
    }

    pub(crate) fn answer_in_place(&self, operation: &mut dyn Operation, result: Result<(), Error>) {
        match &result {
            Ok(()) => self.publish(operation.take_events().as_ref()),
            Err(error) => self.metrics.count_error(error),
        }
        operation.answer(result, &self.local.peering, &self.clients.memory);
    }

    /// Whether a client that waits for answers should send no more requests until it has them.
    #[must_use]
    #[inline]
    pub fn is_load_high(&self) -> bool {
        self.load.is_high()
    }

    /// The number of requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether the limit on requests in flight is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.in_flight() >= limits::REQUESTS_IN_FLIGHT_MAX
    }

    /// Checks that a policy is valid, and that its service can run on it.
    ///
    /// # Errors
    /// Those of [`BucketPolicy::validate`] and [`Services::check`].
    pub fn check_policy(&self, policy: &BucketPolicy) -> Result<(), Error> {
        policy.validate()?;
        self.services.check(policy)
    }

    /// The rules of a service for its cells.
    ///
    /// # Errors
    /// `Unavailable`: this node does not run it.
    pub fn rules(&self, service: &str) -> Result<&'static dyn slipring_service::Rules, Error> {
        self.services.rules(service)
    }
}
