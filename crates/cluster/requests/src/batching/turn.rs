//! Turns: requests that arrive together, in one read from a client or in one frame of a peer, run together.
//!
//! A turn collects requests on the headers of keys, in batches by their replicas. Nothing waits for a turn to fill: its owner runs
//! it as soon as it has no more requests.
//!
//! Invariant: a request that the turn cannot take starts after all requests that the turn has taken before it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::bucket::EngineKind;
use slipring_model::{BucketId, Error, Position, limits};
use slipring_service::{Access, Footprint, Service};
use slipring_tasks::let_others_run;

use crate::batching::forming::Forming;
use crate::batching::list::Kind;
use crate::batching::mailbox::{Delivery, Letter, Mailbox};
use crate::batching::shared::{Duty, SharedTurn};
use crate::batching::start::{self, can_share};
use crate::call::CallOptions;
use crate::footprint;
use crate::local_node::arrival::Arrival;
use crate::operation::{Client, Typed};
use crate::permission::check_caller;
use crate::requests::Requests;
use crate::requests::strong::ShardRequest;
use crate::target::Target;
use crate::transaction::name_of;

/// A request with a shorter time limit runs alone, because a batch may end it some milliseconds early.
const TIME_LIMIT_MIN: Duration = Duration::from_millis(100);

/// Requests of one connection that start together. The owner must run the turn before it waits for their answers.
///
/// Requests on one key have no order, so the owner must wait between them.
pub struct Turn<T> {
    requests: Arc<Requests>,
    mailbox: Mailbox<T>,
    /// The batches of reads, and those of writes. They may contain requests of other connections.
    batches: [Forming; 2],
    /// Whether the last request since the turn ran was a blind write.
    follows_write: bool,
}

/// The key of a request in a turn, and its options.
#[derive(Clone, Copy)]
pub struct Address<'a> {
    /// The layout and the time.
    pub arrival: &'a Arrival,
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: &'a Bytes,
    /// The position of the key. Present only if the key is the name of its own header, as all text is.
    pub position: Option<Position>,
    /// The options.
    pub options: &'a CallOptions,
}

impl<T: Send + 'static> Turn<T> {
    /// An empty turn.
    #[must_use]
    pub fn new(requests: Arc<Requests>) -> Self {
        Self { requests, mailbox: Mailbox::default(), batches: Default::default(), follows_write: false }
    }

    /// Reads the layout and the clock for the next requests.
    #[must_use]
    #[inline]
    pub fn arrival(&self) -> Arrival {
        Arrival::at(&self.requests.local)
    }

    /// Prefetches the key of a single request together with those of other connections that are ready now. Returns whether it
    /// has let them run. The turn must be empty.
    pub async fn prefetch_shared(&self, bucket: BucketId, position: Position, is_write: bool) -> bool {
        let (routing, shared) = (&self.requests.local.routing, self.requests.shared_turns.prefetch());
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
        self.requests.load.is_queueing()
    }

    /// Waits until the node has room for so many requests, which must follow at once. Returns `false` if that takes longer than
    /// the time limit of a request. The owner must have all its answers.
    pub async fn queue(&self, requests: usize) -> bool {
        self.requests.load.enqueue(requests, self.requests.local.now()).await.is_ok()
    }

    /// Reports that the owner has all its answers, so that waiting pipelines start.
    #[inline]
    pub fn make_way(&self) {
        self.requests.load.advance();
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
        let Address { arrival, bucket, key, position, options } = address;
        let escaped = position.is_none().then(|| name_of(key.clone()));
        let name = escaped.as_ref().unwrap_or(key);
        let target = Target::of(&arrival.view, bucket, position.unwrap_or_else(|| Position::of(name)));
        let is_usual = |target: &Target<'_>| {
            matches!(service.footprint(request), Footprint::Header)
                && service.query(request).is_none()
                && check_caller(service, (bucket, key), request).is_ok()
                && self.requests.check(*target, service, (name, request), options).is_ok()
        };
        let (Some(target), access) = (target.ok().filter(is_usual), service.access(request)) else {
            return self.call_alone(service, address, request, convert);
        };
        if self.takes(target, access, options) {
            let terms = (
                self.requests.terms(bucket, access, options, arrival.now),
                Kind::of::<Typed<S, Letter<T, F>>>(),
            );
            let is_alone = self.make_room(target, access);
            let (requests, [reads, writes]) = (&self.requests, &mut self.batches);
            let batches = if access == Access::Read { reads } else { writes };
            let Some(list) = start::join(requests, batches, target, terms) else {
                return self.call_alone(service, address, request, convert);
            };
            requests.hot_keys.note(service, (bucket, key), request);
            let ((letter, ticket), waiting) = (self.mailbox.expect(convert), requests.accept(is_alone));
            list.push(|| {
                Typed::new(service, (name.clone(), request.clone()), Client::Here(letter), Some(waiting))
            });
            return Delivery::Posted(ticket);
        }
        self.run();
        if target.bucket.bucket.policy.is_strong() {
            self.requests.hot_keys.note(service, (bucket, key), request);
            let ((letter, ticket), waiting) = (self.mailbox.expect(convert), self.requests.accept(false));
            let operation =
                Typed::new(service, (name.clone(), request.clone()), Client::Here(letter), Some(waiting));
            self.requests.submit_strong(target, ShardRequest::of(Box::new(operation)), options, arrival.now);
            return Delivery::Posted(ticket);
        }
        self.follows_write = access == Access::BlindWrite;
        let mut response = None;
        match self.requests.try_alone((target, arrival), service, (name, request), &mut response) {
            Ok(()) => match response {
                Some(response) => {
                    self.requests.hot_keys.note(service, (bucket, key), request);
                    Delivery::Ready(convert(response))
                }
                None => self.call_alone(service, address, request, convert),
            },
            Err(error) => Delivery::Ready(Err(error)),
        }
    }

    /// Runs a request outside of all batches. This also reports the errors of an invalid request.
    #[inline(never)]
    fn call_alone<S: Service>(
        &mut self,
        service: &'static S,
        Address { arrival, bucket, key, options, .. }: Address<'_>,
        request: &S::Request,
        convert: impl FnOnce(S::Response) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Delivery<T> {
        self.run();
        // The requests before this one may have waited for the disk, and that time counts for it too.
        let terms = self.requests.terms(bucket, service.access(request), options, arrival.now);
        let options =
            CallOptions { deadline: Some(terms.deadline.since(self.requests.local.now())), ..*options };
        Delivery::of(
            footprint::call(&self.requests, service, (bucket, key.clone()), request.clone(), options),
            convert,
        )
    }

    /// Whether a request joins a batch. A node with the only copy answers at once, unless several writes can share a write to
    /// the disk.
    #[inline]
    fn takes(&self, target: Target<'_>, access: Access, options: &CallOptions) -> bool {
        let has_company = || self.follows_write || self.requests.shared_turns.here()[1].try_next();
        let gains = target.place.alone().is_none()
            || access == Access::BlindWrite
                && target.bucket.bucket.policy.engine == EngineKind::Disk
                && has_company();
        gains
            && can_share(target, access)
            && (options.read_acks, options.write_acks) == (None, None)
            && options.deadline.is_none_or(|limit| limit >= TIME_LIMIT_MIN)
            && slipring_traces::current().is_none()
    }

    /// Prepares the batches for one more request. Returns whether this node answers it alone.
    fn make_room(&mut self, target: Target<'_>, access: Access) -> bool {
        let [reads, writes] = &mut self.batches;
        let [shared_reads, shared_writes] = self.requests.shared_turns.here();
        let (batches, shared) =
            if access == Access::Read { (reads, shared_reads) } else { (writes, shared_writes) };
        if batches.len() == 0 {
            shared.lend(batches);
        }
        // Writes can wait for the disk. So the reads start as well, because some may be those of other connections.
        if batches.len() >= limits::TURN_REQUESTS_MAX {
            self.run();
        }
        self.follows_write = access == Access::BlindWrite;
        self.requests.can_answer_now(target, access)
    }

    /// Starts all requests that wait. The turn is empty afterwards.
    #[inline]
    pub fn run(&mut self) {
        self.follows_write = false;
        for batches in self.batches.iter_mut().filter(|batches| batches.len() > 0) {
            start::start(&self.requests, batches);
        }
    }

    /// Starts all requests that wait, together with those of other connections that are ready now.
    ///
    /// The requests may start after this returns. So the owner must wait for all their answers before its next call.
    pub async fn run_shared(&mut self) {
        let count = self.batches.iter().filter(|batches| batches.len() > 0).count();
        let mut turns = self.batches.iter_mut().zip(self.requests.shared_turns.here());
        // A connection with reads and writes would have to lead two turns.
        if let Some((batches, shared)) = turns.find(|(batches, _)| count == 1 && batches.len() > 0)
            && shared.offer(batches) == Duty::Lead
        {
            let leading = Leading(&self.requests, shared);
            let_others_run().await;
            std::mem::forget(leading);
            shared.end(batches);
        }
        self.run();
    }
}

/// Ends a shared turn if its first request is cancelled. Otherwise the others would wait for the next tick.
struct Leading<'a>(&'a Arc<Requests>, &'a SharedTurn);

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        if tokio::runtime::Handle::try_current().is_ok() {
            start::start_abandoned(self.0, self.1);
        }
    }
}

impl<T> Drop for Turn<T> {
    fn drop(&mut self) {
        // Other connections may wait for some of these requests.
        let turns = self.batches.iter_mut().zip(self.requests.shared_turns.here());
        turns.filter(|(batches, _)| batches.len() > 0).for_each(|(batches, shared)| shared.keep(batches));
    }
}
