//! Requests of clients: this node answers each one alone, coordinates it, or forwards it to its coordinator.
//!
//! A read runs on this node if it is a replica. A change runs on the first healthy replica of its key. While nodes
//! disagree on that replica, the candidates take turns (`claims`). So, without failures, each change sees the previous ones.

pub(crate) mod pipeline;
pub(crate) mod strong;

use std::sync::{Arc, OnceLock, Weak};

use crate::absences::Absences;
use crate::batching::batch::Batch;
use crate::batching::members::Members;
use crate::batching::shared::SharedBatches;
use crate::call::CallOptions;
use crate::failure::unsent;
use crate::hot_keys::HotKeys;
use crate::in_flight::table::Table;
use crate::in_flight::{Entry, Forward, Forwarded, InFlight, Nodes, Origin, RequestParams, Work};
use crate::local_node::LocalNode;
use crate::metrics::RequestMetrics;
use crate::operation::events::Events;
use crate::operation::services::Services;
use crate::operation::{Operation, encoded};
use crate::target::Target;
use crate::tenures::Tenures;
use bytes::Bytes;
use pipeline::ShardRouter;
use slipring_clients::Quotas;
use slipring_clients::{ClientLimits, Clients, Held};
use slipring_clients::{Load, Waiting};
use slipring_model::bucket::{Durability, EngineKind};
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind, Moment, Mutant, NodeId, limits};
use slipring_replica::{BucketView, Place, too_late};
use slipring_service::Access;
use slipring_wire::{Execute, Message, Request};
use smallvec::SmallVec;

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
    pub(crate) in_flight: InFlight,
    pub(crate) batches: Table<Batch>,
    pub(crate) shared_batches: SharedBatches,
    pub(crate) load: Load,
    pub(crate) tenures: Tenures,
    pub(crate) absences: Absences,
    /// Large keys are read into their summaries by one task at a time, so that other tasks wait for one piece at most.
    pub(crate) summarizing: tokio::sync::Mutex<()>,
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
            in_flight: Table::new(0, incarnation),
            batches: Table::new(1, incarnation),
            shared_batches: SharedBatches::default(),
            load: Load::default(),
            summarizing: tokio::sync::Mutex::default(),
        }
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
        let (peering, spec) = (&self.local.peering, &target.bucket.bucket.spec);
        let waits_for_disk = access != Access::Read && spec.durability() == Durability::Fsync;
        // The only copy in memory is as good as ever while the disk hangs.
        let may_serve = || peering.may_serve() || spec.engine() == EngineKind::Memory && peering.is_agreed();
        let is_alone = match access {
            Access::Read => target.place.alone().is_some(),
            _ => self.tenures.is_uncontested(target.place),
        };
        is_alone && !waits_for_disk && may_serve()
    }

    pub(crate) fn publish(&self, events: &Events) {
        if events.is_empty() {
            return;
        }
        let selected = self.local.routing.load().layout.key_events();
        events.iter().for_each(|(bucket, event)| self.local.events.happened(selected, *bucket, event));
    }

    /// The parameters of a request. Its time limit counts from `began`.
    #[inline]
    pub(crate) fn params(
        &self,
        bucket: BucketId,
        access: Access,
        options: &CallOptions,
        began: Moment,
    ) -> RequestParams {
        let limit = self.local.timeouts.request;
        let deadline = began.after(options.deadline.map_or(limit, |asked| asked.min(limit)));
        let stays_here = options.stays_here;
        let is_read = access == Access::Read;
        RequestParams {
            bucket,
            access,
            is_read,
            is_transaction: false,
            began,
            deadline,
            stays_here,
            is_free: stays_here || is_read,
            origin: Origin::Client,
        }
    }

    /// Wraps a request as work. Its time limit counts from `began`.
    pub(crate) fn work(
        &self,
        target: Target<'_>,
        mut operation: Box<dyn Operation>,
        options: CallOptions,
        began: Moment,
    ) -> Work {
        let mut params = self.params(target.bucket.bucket.id, operation.access(), &options, began);
        if let Some(transaction) = operation.as_transaction() {
            params = params.for_transaction(transaction);
        }
        params.work(target.position, operation).with(&options)
    }

    /// Starts the requests of a batch as single ones, in order.
    pub(crate) fn submit_each(self: &Arc<Self>, members: Members) {
        members.into_works().for_each(|work| self.submit(work, Nodes::new(), None));
    }

    /// Removes a request from its batch, and starts it as a single one.
    pub(crate) fn submit_member(self: &Arc<Self>, members: &mut Members, index: usize) {
        members.take(index).into_iter().for_each(|work| self.submit(work, Nodes::new(), None));
    }

    /// Sends a request to a replica that was not tried yet. `refusal` is the error of the last replica.
    pub(crate) fn submit(self: &Arc<Self>, work: Work, tried: Nodes, refusal: Option<Error>) {
        if work.params.access != Access::Read && self.local.now() >= work.params.deadline {
            return self.answer(work.operation, Err(refusal.unwrap_or_else(too_late)));
        }
        let view = self.local.view();
        match Target::of(&view, work.params.bucket, work.position) {
            Ok(target) => self.begin(target, work, tried, refusal),
            Err(error) => self.answer(work.operation, Err(error)),
        }
    }

    pub(crate) fn begin(
        self: &Arc<Self>,
        target: Target<'_>,
        work: Work,
        tried: Nodes,
        refusal: Option<Error>,
    ) {
        self.local.stores.budget.serves();
        if self.is_full() {
            let message = "too many requests are under way on this node; back off";
            return self.answer(work.operation, Err(Error::new(ErrorKind::Overloaded, message)));
        }
        match self.coordinator(target.place, &work.params, (target.bucket, &tried)) {
            Some(node) if node == self.local.me => self.coordinate(target, work),
            Some(node) => self.forward(work, node, tried, target.view.epoch()),
            None => {
                let peering = &self.local.peering;
                let refusal =
                    refusal.or_else(|| peering.check_undisputed().and_then(|()| peering.check_disk()).err());
                let error =
                    refusal.unwrap_or_else(|| Error::unavailable("no replica of the key can be reached"));
                self.answer(work.operation, Err(error));
            }
        }
    }

    pub(crate) fn coordinator(
        &self,
        place: &Place,
        params: &RequestParams,
        (bucket, tried): (&BucketView, &[NodeId]),
    ) -> Option<NodeId> {
        let LocalNode { me, peering, .. } = &self.local;
        let spec = &bucket.bucket.spec;
        let may_serve = peering.may_serve();
        // A peer that chooses a next replica may already know that the move has ended.
        let has_copy = place.is_held_by(*me) || params.origin == Origin::Peer && place.mine.is_some();
        if has_copy && may_serve && params.is_free && !tried.contains(me) {
            return Some(*me);
        }
        let is_up = |node: NodeId| if node == *me { may_serve } else { peering.is_reachable(node) };
        let usable = |node: &NodeId| is_up(*node) && !tried.contains(node);
        let best = || place.members().find(|node| usable(node) && !peering.is_doubtful(*node));
        let has_room = |node: &NodeId| params.access == Access::Read || self.local.has_room(*node, spec);
        let roomy =
            place.members().find(|node| usable(node) && !peering.is_doubtful(*node) && has_room(node));
        roomy
            .or_else(best)
            .or_else(|| place.members().find(usable))
            .filter(|node| node == me || !params.stays_here)
    }

    pub(crate) fn forward(self: &Arc<Self>, mut work: Work, to: NodeId, mut tried: Nodes, epoch: u64) {
        // The claim of the other coordinator would wait for this request.
        work.tenure = None;
        let now = self.local.now();
        let Some(deadline) = work.params.deadline_for(&self.local.peering, to, now) else {
            return self.forward_when_timed(work, to, tried);
        };
        tried.push(to);
        let request = match encoded(|bytes| work.operation.encode(bytes)) {
            Ok(request) => request,
            Err(error) => return self.answer(work.operation, Err(error)),
        };
        if request.len() > limits::TRANSACTION_BYTES_MAX {
            let message =
                "the request does not fit into one message between nodes; nothing was done, split it";
            return self.answer(work.operation, Err(Error::new(ErrorKind::Invalid, message)));
        }
        let execute = Execute {
            bucket: work.params.bucket,
            epoch,
            read_acks: work.read_acks.unwrap_or(0),
            write_acks: work.write_acks.unwrap_or(0),
            deadline_ms: work.params.time_left_ms(now),
            deadline,
            key: work.operation.key().clone(),
            request,
            is_transaction: work.params.is_transaction,
        };
        let forward = Forward { requests: Forwarded::Single(work), to, tried };
        self.send_forward(forward, Request::Execute(execute));
    }

    /// Starts a write again once a peer has reported its clock. If the peer does not, the write goes to another replica.
    fn forward_when_timed(self: &Arc<Self>, work: Work, to: NodeId, mut tried: Nodes) {
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("write for a peer with an unknown clock", async move {
            let refusal = requests.local.peering.deadline_for(to, work.params.deadline).await.err();
            tried.extend(refusal.is_some().then_some(to));
            requests.submit(work, tried, refusal);
        });
    }

    /// Sends the message of forwarded requests. If it cannot leave, they go to another node.
    pub(crate) fn send_forward(self: &Arc<Self>, forward: Forward, request: Request) {
        let (to, deadline) = (forward.to, forward.params().deadline);
        let (count, trace) = match &forward.requests {
            Forwarded::Single(work) => (1, work.trace.as_ref().map(|trace| trace.context())),
            Forwarded::Batch(members) => (members.len(), None),
        };
        let id = self.in_flight.insert_for(count, Entry::Forward(forward), deadline);
        self.metrics.forwarded.inc_by(count as u64);
        if let Err(refusal) = self.local.peering.try_send(to, Message::Request { id, request, trace })
            && let Some(Entry::Forward(forward)) = self.in_flight.remove(id)
        {
            forward.each(|work, tried| self.submit(work, tried, unsent(refusal)));
        }
    }

    /// Handles a forwarded request without an answer: its peer was lost, or its deadline has passed.
    pub(crate) fn forward_failed(self: &Arc<Self>, work: Work, tried: Nodes, is_late: bool) {
        // A transaction runs where a write would, also if it only reads.
        match if work.operation.is_read() { Access::Read } else { work.params.access } {
            Access::Read if !is_late => self.submit(work, tried, None),
            Access::Read => {
                self.answer(work.operation, Err(Error::unavailable("no replica answered in time")));
            }
            _ if Mutant::RetryUnknownWrite.is_planted() && !is_late => self.submit(work, tried, None),
            Access::BlindWrite | Access::ReadModifyWrite => {
                let message = "the node that coordinated the write did not answer; it may have happened";
                self.answer(work.operation, Err(Error::new(ErrorKind::OutcomeUnknown, message)));
            }
        }
    }

    /// Passes a request to another replica. It could not run on this node's copy, and it had no effect.
    pub(crate) fn pass_on(self: &Arc<Self>, work: Work, reason: &Error) {
        let error = match reason.kind {
            ErrorKind::Overloaded => reason.clone(),
            _ => Error::unavailable(reason.message.clone()),
        };
        if work.params.stays_here {
            return self.answer(work.operation, Err(error));
        }
        self.submit(work, SmallVec::from_slice(&[self.local.me]), Some(error));
    }

    /// Starts a request again once this node uses the layout `epoch`. The request has had no effect so far.
    pub(crate) fn submit_again(self: &Arc<Self>, work: Work, epoch: u64) {
        let requests = Arc::clone(self);
        self.metrics.restarted.inc();
        self.local.peering.tasks.spawn("request of an older layout", async move {
            let patience = work.params.deadline.since(requests.local.now());
            if requests.local.routing.at_least(epoch, patience).await {
                return requests.submit(work, Nodes::new(), None);
            }
            let error = Error::unavailable("the layout is changing; nothing was done, try again");
            requests.answer(work.operation, Err(error));
        });
    }

    /// Answers the client of a request.
    pub(crate) fn answer(&self, mut operation: Box<dyn Operation>, result: Result<(), Error>) {
        self.answer_in_place(operation.as_mut(), result);
    }

    /// Answers the client of a request in a batch, unless the request has left it.
    #[inline]
    pub(crate) fn answer_member(&self, members: &mut Members, index: usize, result: Result<(), Error>) {
        if let Some(operation) = members.operations.get(index) {
            self.answer_in_place(operation, result);
            members.operations.remove(index);
        }
    }

    fn answer_in_place(&self, operation: &mut dyn Operation, result: Result<(), Error>) {
        match &result {
            Ok(()) => self.publish(&operation.take_events()),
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
        self.in_flight.len() + self.batches.len()
    }

    /// Whether the limit on requests in flight is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.in_flight() >= limits::REQUESTS_IN_FLIGHT_MAX
    }

    /// Checks that the service of a bucket can run on it.
    ///
    /// # Errors
    /// Those of [`Services::check`].
    pub fn check_policy(&self, policy: &BucketPolicy) -> Result<(), Error> {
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
