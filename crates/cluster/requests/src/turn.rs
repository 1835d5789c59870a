//! The request batch of one connection: requests that arrive together start together.
//!
//! Nothing waits for a batch to fill. Its owner runs it as soon as it has no more requests.

pub(crate) mod lending;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::bucket::EngineKind;
use slipring_model::{BucketId, Error, Position};
use slipring_service::Service;
use slipring_tasks::let_others_run;

use crate::batching::mailbox::{Delivery, Mailbox};
use crate::call::{Call, CallOptions};
use crate::commands::{Commands, admitting};
use crate::commit::Committers;
use crate::entrance::{Address, ToMailbox, call_after_fence, enter, enter_with_future};
use crate::local_node::arrival::Arrival;
use crate::requests::Requests;
use crate::transaction::Transaction;

/// A request batch: requests of one connection that start together. The owner must run it before it waits for their answers.
///
/// Between two runs, the requests for one shard of a strong bucket take effect in the order of their calls. In a quorum bucket,
/// requests on one key have no order, so the owner must wait between them.
pub struct Turn<T> {
    batch: RequestBatch,
    mailbox: Mailbox<T>,
    spare: lending::SpareItems,
}

/// The part of a turn that does not depend on the type of its answers.
struct RequestBatch {
    requests: Arc<Requests>,
    committers: Committers,
}

impl<T: Send + 'static> Turn<T> {
    /// An empty turn.
    #[must_use]
    pub fn new(requests: Arc<Requests>) -> Self {
        Self {
            batch: RequestBatch::new(requests),
            mailbox: Mailbox::default(),
            spare: lending::SpareItems::default(),
        }
    }

    /// Reads the layout and the clock for the next requests.
    #[must_use]
    #[inline]
    pub fn arrival(&self) -> Arrival {
        Arrival::at(&self.batch.requests.local)
    }

    /// Prefetches the key of a single request together with those of other connections that are ready now. Returns whether it
    /// has let them run. The turn must be empty.
    pub async fn prefetch_shared(&self, bucket: BucketId, position: Position, is_write: bool) -> bool {
        let (routing, shared) =
            (&self.batch.requests.local.routing, self.batch.requests.shared_batches.prefetch());
        // All other requests join a batch, which prefetches its own keys.
        let runs_at_once = routing.load().place(bucket, position).is_some_and(|(known, place)| {
            place.alone().is_some() && !(is_write && known.bucket.policy.engine == EngineKind::Disk)
        });
        let Some(round) = runs_at_once.then(|| shared.join(bucket, position)).flatten() else { return false };
        let_others_run().await;
        if let Some(positions) = shared.end(round) {
            routing.load().bucket(bucket).inspect(|known| known.bucket.prefetch(&positions));
        }
        true
    }

    /// Whether the node has so many requests that a pipeline must wait in [`Turn::queue`].
    #[must_use]
    #[inline]
    pub fn is_queueing(&self) -> bool {
        self.batch.requests.load.is_queueing()
    }

    /// Waits until the node has room for the given number of requests, which must follow at once. Returns `false` if that takes longer
    /// than the time limit of a request. The owner must have all its answers.
    pub async fn queue(&self, requests: usize) -> bool {
        self.batch.requests.load.enqueue(requests, self.batch.requests.local.now()).await.is_ok()
    }

    /// Reports that the owner has all its answers, so that waiting pipelines start.
    #[inline]
    pub fn make_way(&self) {
        self.batch.requests.load.advance();
    }

    /// Receives the answers to the requests that this turn takes.
    #[must_use]
    #[inline]
    pub fn mailbox(&self) -> &Mailbox<T> {
        &self.mailbox
    }

    /// As [`call`](crate::call()), but the request may wait until the turn runs. `convert` makes the answer from the response.
    #[inline(always)]
    pub fn call<S: Service, F>(
        &mut self,
        service: &'static S,
        address: Address<'_>,
        request: &S::Request,
        convert: F,
    ) -> Delivery<T>
    where
        F: FnOnce(S::Response) -> Result<T, Error> + Send + Sync + 'static,
    {
        call_in_batch(self, service, address, Cow::Borrowed(request), None, convert)
    }

    /// Starts all requests that wait. The turn is empty afterwards.
    #[inline]
    pub fn run(&mut self) {
        self.batch.committers.start(&self.batch.requests);
    }

    /// Whether [`Turn::run_shared`] would do more than [`Turn::run`]. The queue of a shard already joins the requests of all connections.
    #[must_use]
    #[inline]
    pub fn may_share(&self) -> bool {
        self.batch.committers.quorum.has_batches()
    }

    /// Starts all requests that wait, together with those of other connections that are ready now.
    ///
    /// The requests may start after this returns. So the owner must wait for all their answers before its next call.
    pub async fn run_shared(&mut self) {
        self.batch.start_shared().await;
    }
}

// Programs can reach each method of `Turn`, so the calls that only gateways need are functions.

/// Prefetches the keys of a pipeline. A batch prefetches its own keys, so this does nothing if the last pipeline was all batched.
pub fn prefetch_window<T>(turn: &mut Turn<T>, bucket: BucketId, positions: &[Position]) {
    let RequestBatch { requests, committers } = &mut turn.batch;
    if std::mem::take(&mut committers.quorum.joined) < positions.len() {
        Arrival::at(&requests.local).prefetch(bucket, positions);
    }
}

/// As [`Turn::call`]. With `ttl_start_ms`, the expiry time in the request is a TTL added to that time.
#[inline(always)]
pub fn call_in_batch<S: Service, T: Send + 'static, F>(
    turn: &mut Turn<T>,
    service: &'static S,
    address: Address<'_>,
    request: Cow<'_, S::Request>,
    ttl_start_ms: Option<u64>,
    convert: F,
) -> Delivery<T>
where
    F: FnOnce(S::Response) -> Result<T, Error> + Send + Sync + 'static,
{
    let RequestBatch { requests, committers } = &mut turn.batch;
    let reply = ToMailbox { mailbox: &turn.mailbox, convert };
    enter(requests, committers, service, address, request, ttl_start_ms, reply)
}

/// As [`Turn::call`], for commands in a quorum bucket. Their replies go to `mailbox`.
pub fn submit_commands<C: Commands, T>(
    turn: &mut Turn<T>,
    mailbox: &Mailbox<C::Replies>,
    address: Address<'_>,
    commands: C,
) -> Delivery<C::Replies> {
    let RequestBatch { requests, committers } = &mut turn.batch;
    admitting::enter(requests, committers, address, commands, ToMailbox { mailbox, convert: Ok })
}

/// Announces writes that may each run for long, such as scripts. Until the turn runs, those on the only copy share their batches with
/// no other caller, and none uses up the timeouts of the later ones. The owner must run the turn before any other kind of request.
pub fn begin_sequence<T>(turn: &mut Turn<T>) {
    turn.batch.committers.quorum.begin_sequence(&turn.batch.requests);
}

/// As [`Transaction::run`], but the transaction may wait until the turn runs, and has its place among the other requests.
pub fn add_transaction<T>(turn: &mut Turn<T>, transaction: Transaction) {
    transaction.add_to(&mut turn.batch.committers);
}

/// As [`add_transaction`], with a call for the outcome of the whole. Only strong buckets can do this.
pub fn commit_in_batch<T>(turn: &mut Turn<T>, transaction: Transaction) -> Call<()> {
    transaction.commit_to(&mut turn.batch.committers)
}

impl<T> Drop for Turn<T> {
    /// Starts the requests that wait, or leaves them to other connections.
    fn drop(&mut self) {
        self.batch.abandon();
    }
}

impl RequestBatch {
    fn new(requests: Arc<Requests>) -> Self {
        Self { requests, committers: Committers::batching() }
    }

    fn start_shared(&mut self) -> impl Future<Output = ()> {
        // The queue of a shard already joins the pipelines of all connections.
        self.committers.raft.start(&self.requests);
        self.committers.quorum.start_shared(&self.requests)
    }

    fn abandon(&mut self) {
        self.committers.raft.start(&self.requests);
        self.committers.quorum.abandon(&self.requests);
    }
}

/// An empty turn whose answers count with their own size. A command such as `STRLEN` makes a number of a large response.
#[must_use]
pub fn measured_batch<T: Send + 'static>(requests: Arc<Requests>, bytes_of: fn(&T) -> usize) -> Turn<T> {
    let turn = Turn::new(requests);
    turn.mailbox.measure_with(bytes_of);
    turn
}

/// As [`call`](crate::call()), but in one batch with the requests of other tasks that are ready now. The request starts when
/// this is awaited, and then continues even if the call is dropped.
///
/// # Errors
/// Those of the request.
pub async fn call_shared<S: Service>(
    requests: &Arc<Requests>,
    service: &'static S,
    bucket: BucketId,
    key: Bytes,
    request: S::Request,
    options: CallOptions,
    ttl_start_ms: Option<u64>,
) -> Result<S::Response, Error> {
    let mut batch = RequestBatch::new(Arc::clone(requests));
    let call = {
        let arrival = &Arrival::at(&requests.local);
        if let Some(bucket) = arrival.view.unfenced(bucket) {
            let address = Address { arrival, bucket, key: &key, position: None, options: &options };
            enter_with_future(requests, &mut batch.committers, service, address, request, ttl_start_ms)
        } else {
            call_after_fence(requests, service, bucket, key, request, options, ttl_start_ms)
        }
    };
    // The batch is empty before the first wait, so a cancelled caller drops no request.
    batch.start_shared().await;
    // A program's loop of such calls would otherwise keep the tasks of the node from its thread.
    if matches!(call, Call::Ready(_)) {
        tokio::task::coop::consume_budget().await;
    }
    call.await
}
