//! The entrance of every request: it is admitted, loses the types of its service, and goes to the committer of its bucket.
//!
//! Each calling crate compiles this file again, so it contains only the steps that need these types.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error, Position};
use slipring_replica::{Refusal, is_damage};
use slipring_service::{Access, Service};
use tokio::sync::oneshot;

use crate::admission::{Lookup, admit};
use crate::batch::Batch;
use crate::batching::list::Kind;
use crate::batching::mailbox::{Delivery, Letter, Mailbox};
use crate::call::{Call, CallOptions, Pending};
use crate::commit::{Admitted, Committers, Route};
use crate::labels::{check_resolved, with_same_lookup};
use crate::local_node::arrival::Arrival;
use crate::operation::run::{Counting, Output};
use crate::operation::{Channel, Client, Recipient, Typed};
use crate::permission::check_caller;
use crate::protocol::{Protocol, runs_only_in_shards};
use crate::requests::Requests;
use crate::target::Target;

/// The key of a request, and its options.
#[derive(Clone, Copy)]
pub struct Address<'a> {
    /// The layout and the time.
    pub arrival: &'a Arrival,
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: &'a Bytes,
    /// The position of the key, unless a rule of the bucket matches it. Present only if the key needs no escape, as all text.
    pub position: Option<Position>,
    /// The options.
    pub options: &'a CallOptions,
}

/// How a caller receives a response of the type `R`.
pub(crate) trait ReplyTo<R> {
    type Answer;
    type Recipient: Recipient<R>;
    /// Whether the caller usually has many requests, so that even its local reads gain from a batch.
    const IS_PIPELINED: bool;

    fn now(self, result: Result<R, Error>) -> Self::Answer;
    fn later(self) -> (Self::Recipient, Self::Answer);
}

/// The caller awaits a [`Call`].
pub(crate) struct ToFuture;

/// The caller takes the converted response from a mailbox.
pub(crate) struct ToMailbox<'m, T, F> {
    pub(crate) mailbox: &'m Mailbox<T>,
    pub(crate) convert: F,
}

impl<R: Send + 'static> ReplyTo<R> for ToFuture {
    type Answer = Call<R>;
    type Recipient = Channel<R>;
    const IS_PIPELINED: bool = false;

    fn now(self, result: Result<R, Error>) -> Call<R> {
        Call::Ready(result)
    }

    fn later(self) -> (Channel<R>, Call<R>) {
        let (client, answer) = oneshot::channel();
        (client, Call::Pending(Pending::new(answer)))
    }
}

impl<R, T, F> ReplyTo<R> for ToMailbox<'_, T, F>
where
    T: Send + 'static,
    F: FnOnce(R) -> Result<T, Error> + Send + Sync + 'static,
{
    type Answer = Delivery<T>;
    type Recipient = Letter<T, F>;
    const IS_PIPELINED: bool = true;

    #[inline(always)]
    fn now(self, result: Result<R, Error>) -> Delivery<T> {
        match result {
            Ok(response) => Delivery::Ready((self.convert)(response)),
            Err(error) => Delivery::Ready(Err(error)),
        }
    }

    #[inline(always)]
    fn later(self) -> (Letter<T, F>, Delivery<T>) {
        let (letter, ticket) = self.mailbox.expect(self.convert);
        (letter, Delivery::Posted(ticket))
    }
}

/// Runs one request of a service on a key of a bucket.
///
/// The answer is ready at once if this node alone can answer. Otherwise the request continues even if the call is dropped.
/// With `ttl_start_ms`, the expiry time in the request is a TTL added to that time.
pub fn call<S: Service>(
    requests: &Arc<Requests>,
    service: &'static S,
    bucket: BucketId,
    key: &Bytes,
    request: S::Request,
    options: &CallOptions,
    ttl_start_ms: Option<u64>,
) -> Call<S::Response> {
    let arrival = &Arrival::at(&requests.local);
    let Some(bucket) = arrival.view.unfenced(bucket) else {
        return call_after_fence(requests, service, bucket, key.clone(), request, *options, ttl_start_ms);
    };
    let address = Address { arrival, bucket, key, position: None, options };
    let mut committers = Committers::default();
    let call = enter_with_future(requests, &mut committers, service, address, request, ttl_start_ms);
    committers.start(requests);
    call
}

/// As [`call`], once the fence of its bucket has ended.
#[cold]
pub(crate) fn call_after_fence<S: Service>(
    requests: &Arc<Requests>,
    service: &'static S,
    bucket: BucketId,
    key: Bytes,
    request: S::Request,
    options: CallOptions,
    ttl_start_ms: Option<u64>,
) -> Call<S::Response> {
    // The task has no caller.
    if let Err(error) = check_caller(service, bucket, &key, &request) {
        return Call::Ready(Err(error));
    }
    after_fence(requests, bucket, options, move |requests, bucket, options| {
        call(requests, service, bucket, &key, request, &options, ttl_start_ms)
    })
}

/// Starts a request once the fence of its bucket has ended.
#[cold]
pub(crate) fn after_fence<R: Send + Sync + 'static>(
    requests: &Arc<Requests>,
    bucket: BucketId,
    mut options: CallOptions,
    start: impl FnOnce(&Arc<Requests>, BucketId, CallOptions) -> Call<R> + Send + 'static,
) -> Call<R> {
    let (client, answer) = oneshot::channel();
    let tasks = &requests.local.peering.tasks;
    let requests = Arc::clone(requests);
    let later = slipring_tasks::Boxed::new(with_same_lookup(async move {
        let response = match requests.pass_fence(bucket, &mut options).await {
            Ok(bucket) => start(&requests, bucket, options).await,
            Err(error) => Err(error),
        };
        // A client that is gone needs no answer.
        drop(client.send((response, None)));
    }));
    tasks.spawn("request at a fence", later);
    Call::Pending(Pending::new(answer))
}

// Not inlined, so a crate reuses the copy that one of its dependencies has compiled for the same service.
#[inline(never)]
pub(crate) fn enter_with_future<S: Service>(
    requests: &Arc<Requests>,
    committers: &mut Committers,
    service: &'static S,
    address: Address<'_>,
    request: S::Request,
    ttl_start_ms: Option<u64>,
) -> Call<S::Response> {
    enter(requests, committers, service, address, Cow::Owned(request), ttl_start_ms, ToFuture)
}

/// Admits a request, and answers it or leaves it with its committer.
#[inline(always)]
pub(crate) fn enter<S: Service, C: ReplyTo<S::Response>>(
    requests: &Arc<Requests>,
    committers: &mut Committers,
    service: &'static S,
    Address { arrival, bucket, key, position, options }: Address<'_>,
    request: Cow<'_, S::Request>,
    ttl_start_ms: Option<u64>,
    reply: C,
) -> C::Answer {
    let borrowed: &S::Request = &request;
    if let Err(error) = check_caller(service, bucket, key, borrowed) {
        return reply.now(Err(error));
    }
    if let Err(error) = check_resolved(&arrival.view, bucket) {
        return reply.now(Err(error));
    }
    requests.hot_keys.note(service, (bucket, key), borrowed);
    let (escaped, target) = match Target::of_key(&arrival.view, bucket, key, position) {
        Ok(found) => found,
        Err(error) => return reply.now(Err(error)),
    };
    let name = escaped.as_ref().unwrap_or(key);
    let protocol = Protocol::of(target.bucket);
    let lookup = match admit(requests, target, protocol, service, name, borrowed, options) {
        Ok(lookup) => lookup,
        Err(error) => return reply.now(Err(error)),
    };
    let admitted = || Admitted { requests, target, options, began: arrival.now };
    let mut route = committers.of(protocol);
    // A request on one header needs no box: it is built in the array of its batch, or runs on the only copy at once.
    if const { !runs_only_in_shards::<S>() && S::BUILT_IN.on_demand.is_none() }
        && lookup == Lookup::Header
        && let Route::Quorum(quorum) = &mut route
    {
        let access = service.access(borrowed);
        let is_local_read =
            !C::IS_PIPELINED && access == Access::Read && requests.is_own_copy_enough(target, options);
        if !is_local_read && quorum.gains_from_batch(target, access == Access::BlindWrite) {
            let params = requests.params(target, access, options, arrival.now);
            if let Some(list) = quorum.join(admitted(), params, Kind::of::<Typed<S, C::Recipient>>()) {
                let waiting = requests.accept(requests.can_answer_now(target, access));
                let (recipient, answer) = reply.later();
                let client = Some(Client::Here(recipient));
                list.push(Typed::new(service, name.clone(), request.into_owned(), client, Some(waiting)));
                return answer;
            }
            quorum.start_earlier(requests);
        } else {
            quorum.start(requests);
        }
        let is_alone = requests.can_answer_now(target, access);
        if is_alone || is_local_read {
            let mut output = Output::new(Counting::IfLarge);
            match requests.execute_at_once(target, arrival, service, name, borrowed, &mut output) {
                Ok(()) => {
                    requests.publish(output.events.as_ref());
                    requests.metrics.answered_alone.inc();
                    return reply.now(Ok(output.response.expect("a request that succeeds has a response")));
                }
                // Another replica may have the record.
                Err(Refusal::Failed(error)) if !is_alone && is_damage(&error) => {}
                Err(Refusal::Failed(error)) => {
                    requests.metrics.count_error(&error);
                    return reply.now(Err(error));
                }
                // The layout has changed, and nothing was done.
                Err(Refusal::Stale) => {}
            }
        }
        let waiting = requests.accept(is_alone);
        let (recipient, answer) = reply.later();
        let client = Some(Client::Here(recipient));
        let operation = Typed::new(service, name.clone(), request.into_owned(), client, Some(waiting));
        let params = requests.params(target, access, options, arrival.now);
        requests.submit(Batch::of(params, target.position, operation), &[], None);
        return answer;
    }
    let (recipient, answer) = reply.later();
    let operation =
        Typed::new(service, name.clone(), request.into_owned(), Some(Client::Here(recipient)), None);
    route.committer().add(admitted(), Box::new(operation), lookup, ttl_start_ms);
    answer
}
