//! Transactions: requests of one client on keys of one hash tag that run together.
//!
//! The coordinator first reads all keys from a quorum. Then it runs the requests in order under one lock, stores their
//! changes at once, and sends the changed cells as one message. So no other request runs between them on the
//! coordinator, and each replica stores all changes or none.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use slipring_accounts::{KeyUse, Right, check};
use slipring_model::limits::SUBKEY_BYTES_MAX;
use slipring_model::{BucketId, Error, ErrorKind, Position, limits, record_name};
use slipring_replica::Refusal;
use slipring_replica::transaction::long_subkey;
use slipring_service::{Access, Footprint, Found, Service};
use tokio::sync::oneshot;

use crate::call::{Call, CallOptions, Pending};
use crate::execution::Demands;
use crate::in_flight::Nodes;
use crate::operation::together::Together;
use crate::operation::{Channel, Client, Operation, Typed};
use crate::permission::check_caller;
use crate::requests::strong::{Conditions, ShardRequest, TtlStart, needs_strong};
use crate::requests::{Requests, check_key};
use crate::target::Target;

/// The name of the header of a key.
#[inline]
pub(crate) fn name_of(key: Bytes) -> Bytes {
    if let Cow::Owned(name) = record_name::of_key(&key) {
        return name.into();
    }
    key
}

/// Requests that will run together. Nothing happens before [`Transaction::run`].
///
/// All keys need the same hash tag, such as `{user}`. In a strong bucket they need the same shard.
#[must_use = "a transaction does nothing before it is run"]
pub struct Transaction {
    requests: Arc<Requests>,
    bucket: BucketId,
    steps: Vec<Box<dyn Operation>>,
    is_all_or_none: bool,
    options: CallOptions,
    /// The first request that was refused.
    refusal: Option<Error>,
    conditions: Conditions,
    /// Whether it is a single read, which any replica may run.
    pub(crate) is_free: bool,
}

impl Transaction {
    /// Begins a transaction on a bucket.
    pub fn new(requests: Arc<Requests>, bucket: BucketId) -> Self {
        let options = CallOptions::default();
        Self {
            requests,
            bucket,
            steps: Vec::new(),
            is_all_or_none: false,
            options,
            refusal: None,
            conditions: Conditions::default(),
            is_free: false,
        }
    }

    /// Uses these options for all requests. Call it before the first [`Transaction::add`].
    pub fn with(self, options: CallOptions) -> Self {
        Self { options, ..self }
    }

    /// Changes nothing if one of the requests changes nothing.
    pub fn all_or_none(self) -> Self {
        Self { is_all_or_none: true, ..self }
    }

    /// Fails all requests with `Conflict` if a key has changed after a revision of its shard. Only strong buckets can do this.
    ///
    /// A key without a value may also count as changed once the shard's log has dropped that revision.
    pub fn unless_changed(&mut self, key: Bytes, revision: u64) {
        let allowed = check(Right::Read, Some(self.bucket), &[(&key, KeyUse::READS)], &[]);
        self.refusal = self.refusal.take().or(allowed.and_then(|()| check_key(&key)).err());
        self.conditions.unchanged.push((name_of(key), revision));
    }

    /// Drops the changes of the last `count` requests if one of them changes nothing. Only strong buckets can do this.
    pub fn group_last(&mut self, count: usize) {
        self.conditions.groups.push(self.steps.len().saturating_sub(count)..self.steps.len());
    }

    /// Declares that the deadline in the last request is a TTL added to `start_ms`. A strong bucket then counts that TTL
    /// on the clock of its shard, from the moment at which the request runs.
    pub fn last_counts_from(&mut self, start_ms: u64) {
        if let Some(step) = self.steps.len().checked_sub(1) {
            self.conditions.ttl_starts.push(TtlStart { step, time_ms: start_ms });
        }
    }

    /// Removes the last `count` requests, as if they were never added.
    #[doc(hidden)]
    pub fn remove_last(&mut self, count: usize) {
        self.steps.truncate(self.steps.len().saturating_sub(count));
        self.conditions.ttl_starts.retain(|start| start.step < self.steps.len());
    }

    /// Counts a request that its gateway has refused, like one that [`Transaction::add`] refuses.
    #[doc(hidden)]
    pub fn refuse(&mut self, error: Error) {
        self.refusal.get_or_insert(error);
    }

    /// Adds a request. It sees the changes of the requests before it. The answer comes after [`Transaction::run`].
    ///
    /// Requests with the footprint [`Footprint::First`] or with a query are refused.
    pub fn add<S: Service>(
        &mut self,
        service: &'static S,
        key: Bytes,
        request: S::Request,
    ) -> Call<S::Response> {
        if let Err(error) = check_caller(service, (self.bucket, &key), &request) {
            self.refusal.get_or_insert(error.clone());
            return Call::Ready(Err(error));
        }
        self.requests.hot_keys.note(service, (self.bucket, &key), &request);
        self.add_found(service, key, request, None)
    }

    /// Adds a request, with the cells that its search has found.
    pub(crate) fn add_found<S: Service>(
        &mut self,
        service: &'static S,
        key: Bytes,
        request: S::Request,
        found: Option<Found>,
    ) -> Call<S::Response> {
        let key = name_of(key);
        let position = Position::of(&key);
        let view = self.requests.local.routing.load();
        let target = Target::of(&view, self.bucket, position);
        let checked = target.and_then(|target| {
            self.requests.check(target, service, (&key, &request), &self.options)?;
            match service.footprint(&request) {
                Footprint::Subkeys(subkeys) if subkeys.iter().any(|key| key.len() > SUBKEY_BYTES_MAX) => {
                    Err(long_subkey())
                }
                footprint
                    if found.is_none()
                        && (matches!(footprint, Footprint::First(_))
                            || service.query(&request).is_some()) =>
                {
                    let message = "a transaction cannot contain a search; nothing was done";
                    Err(Error::new(ErrorKind::Invalid, message))
                }
                Footprint::Keys(others) => others.iter().try_for_each(|other| {
                    check_key(other)?;
                    check_places(target, [position, Position::of(&name_of(other.clone()))])
                }),
                _ => Ok(()),
            }
        });
        if let Err(error) = checked {
            self.refusal.get_or_insert(error.clone());
            return Call::Ready(Err(error));
        }
        let (client, answer) = oneshot::channel();
        self.steps
            .push(Box::new(Typed::new(service, (key, request), Client::Here(client), None).with(found)));
        Call::Pending(Pending::new(answer))
    }

    /// Runs all requests. Each answers its own call. If the transaction fails, all of them get the same error.
    pub fn run(self) {
        match self.requests.is_strong(self.bucket) {
            true => self.run_strong(None),
            false => self.run_on_quorum(),
        }
    }

    /// Adds a last request whose TTL [counts from](Transaction::last_counts_from) `start_ms`, and runs the transaction.
    #[inline(never)]
    pub fn run_with_ttl<S: Service>(
        mut self,
        service: &'static S,
        key: Bytes,
        request: S::Request,
        start_ms: u64,
    ) -> Call<S::Response> {
        let call = self.add(service, key, request);
        self.last_counts_from(start_ms);
        self.run();
        call
    }

    /// As [`Transaction::run`], with one more call for the outcome of the whole. Only strong buckets can do this.
    pub fn commit(self) -> Call<()> {
        let (client, answer) = oneshot::channel();
        self.run_strong(Some(client));
        Call::Pending(Pending::new(answer))
    }

    /// A request that was refused fails the others too, because a strong bucket runs all or nothing.
    fn run_strong(self, client: Option<Channel<()>>) {
        let Self { requests, bucket, steps, is_all_or_none, options, refusal, mut conditions, .. } = self;
        if is_all_or_none {
            conditions.groups = std::iter::once(0..steps.len()).collect();
        }
        let keys =
            steps.iter().map(|step| step.key()).chain(conditions.unchanged.iter().map(|(name, _)| name));
        let positions: Vec<Position> = keys.map(|name| Position::of(name)).collect();
        let view = requests.local.routing.load();
        let target =
            Target::of(&view, bucket, positions.first().copied().unwrap_or_default()).and_then(|target| {
                check_strong(target)?;
                refusal.map_or_else(|| check_count(positions.len(), limits::COMMAND_ARGUMENTS_MAX), Err)?;
                check_places(target, positions.iter().copied()).map(|()| target)
            });
        let request = ShardRequest::together(steps, conditions, (client, requests.accept(false)));
        match target {
            Ok(_) if positions.is_empty() => request.answer(&requests, Ok(())),
            Ok(target) => requests.submit_strong(target, request, &options, requests.local.now()),
            Err(error) => request.answer(&requests, Err(error)),
        }
    }

    fn run_on_quorum(self) {
        let Self { requests, bucket, steps, is_all_or_none, options, refusal, conditions, is_free } = self;
        let Some(position) = steps.first().map(|step| Position::of(step.key())) else { return };
        let view = requests.local.routing.load();
        let checked = refusal.filter(|_| is_all_or_none).map_or(Ok(()), Err);
        let target = checked.and_then(|()| Target::of(&view, bucket, position)).and_then(|target| {
            if !conditions.is_empty() {
                check_strong(target)?;
            }
            check_places(target, steps.iter().map(|step| Position::of(step.key())))?;
            check_count(steps.len(), limits::TRANSACTION_REQUESTS_MAX).map(|()| target)
        });
        let mut operation = Box::new(Together::new(steps, is_all_or_none, None));
        let target = match target {
            Ok(target) => target,
            Err(error) => return requests.answer(operation, Err(error)),
        };
        let began = requests.local.now();
        if requests.can_answer_now(target, Access::ReadModifyWrite) {
            let key = operation.key().clone();
            let demands =
                Demands::alone(requests.terms(bucket, Access::ReadModifyWrite, &options, began).deadline);
            match requests.execute_together(target, &key, demands, operation.as_mut()) {
                Ok(executed) => return requests.answer(operation, executed.response),
                Err(Refusal::Failed(error)) => return requests.answer(operation, Err(error)),
                Err(Refusal::Stale) => {}
            }
        }
        operation._waiting = Some(requests.load.add());
        requests.metrics.coordinated.inc();
        let mut work = requests.work(target, operation, options, began);
        work.terms.is_free |= is_free;
        requests.begin(target, work, Nodes::new(), None);
    }
}

fn check_strong(target: Target<'_>) -> Result<(), Error> {
    let bucket = &target.bucket.bucket;
    if bucket.policy.is_strong() { Ok(()) } else { Err(needs_strong(&bucket.name, "this transaction")) }
}

/// Checks that keys are in one slot, or in one shard of a strong bucket.
fn check_places(target: Target<'_>, positions: impl IntoIterator<Item = Position>) -> Result<(), Error> {
    let shards = target.bucket.bucket.policy.shards();
    let place = |position: Position| shards.map_or(position.slot().0, |shards| position.shard(shards).into());
    let mut places = positions.into_iter().map(place);
    let first = places.next();
    if places.all(|place| Some(place) == first) {
        return Ok(());
    }
    let message = match shards {
        None => "the keys of a transaction must have the same hash tag, such as {user}; nothing was done",
        Some(_) => {
            "the keys of the transaction are in different shards; nothing was done: give them the same hash tag, such \
             as {user}, or use a bucket with one shard"
        }
    };
    Err(Error::new(ErrorKind::Invalid, message))
}

fn check_count(requests: usize, most: usize) -> Result<(), Error> {
    if requests > most {
        let message = format!("a transaction has at most {most} requests; nothing was done");
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    Ok(())
}
