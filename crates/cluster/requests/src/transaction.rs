//! Transactions: requests of one client on keys of one hash tag that run together.
//!
//! The coordinator first reads all keys from a quorum. Then it runs the requests in order under one lock, stores their
//! changes at once, and sends the changed cells as one message. So no other request runs between them on the
//! coordinator, and each replica stores all changes or none.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::limits::SUBKEY_BYTES_MAX;
use slipring_model::{BucketId, Error, ErrorKind, Position, limits, record_name};
use slipring_replica::Refusal;
use slipring_replica::transaction::long_subkey;
use slipring_service::{Access, Footprint, Found, Service};
use tokio::sync::oneshot;

use crate::call::{Call, CallOptions, Pending};
use crate::execution::{Demands, Target};
use crate::in_flight::Nodes;
use crate::operation::together::Together;
use crate::operation::{Client, Operation, Typed};
use crate::permission::check_caller;
use crate::requests::{Requests, check_key};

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
/// All keys need the same hash tag, such as `{user}`.
#[must_use = "a transaction does nothing before it is run"]
pub struct Transaction {
    requests: Arc<Requests>,
    bucket: BucketId,
    steps: Vec<Box<dyn Operation>>,
    is_all_or_none: bool,
    options: CallOptions,
    /// The first request that was refused.
    refusal: Option<Error>,
}

impl Transaction {
    /// Begins a transaction on a bucket.
    pub fn new(requests: Arc<Requests>, bucket: BucketId) -> Self {
        let options = CallOptions::default();
        Self { requests, bucket, steps: Vec::new(), is_all_or_none: false, options, refusal: None }
    }

    /// Uses these options for all requests. Call it before the first [`Transaction::add`].
    pub fn with(self, options: CallOptions) -> Self {
        Self { options, ..self }
    }

    /// Changes nothing if one of the requests changes nothing.
    pub fn all_or_none(self) -> Self {
        Self { is_all_or_none: true, ..self }
    }

    /// Adds a request. It sees the changes of the requests before it. The answer comes after [`Transaction::run`].
    ///
    /// Requests with the footprint [`Footprint::First`] are refused.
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
                Footprint::First(_) if found.is_none() => {
                    let message = "a transaction cannot contain a search; nothing was done";
                    Err(Error::new(ErrorKind::Invalid, message))
                }
                Footprint::Keys(others) => others.iter().try_for_each(|other| {
                    check_key(other)?;
                    check_slots([position, Position::of(&name_of(other.clone()))])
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
        let Self { requests, bucket, steps, is_all_or_none, options, refusal } = self;
        let Some(position) = steps.first().map(|step| Position::of(step.key())) else { return };
        let checked = refusal.filter(|_| is_all_or_none).map_or(Ok(()), Err).and_then(|()| check(&steps));
        let view = requests.local.routing.load();
        let target = checked.and_then(|()| Target::of(&view, bucket, position));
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
        let work = requests.work(target, operation, options, began);
        requests.begin(target, work, Nodes::new(), None);
    }
}

fn check_slots(positions: impl IntoIterator<Item = Position>) -> Result<(), Error> {
    let mut slots = positions.into_iter().map(Position::slot);
    let first = slots.next();
    if slots.any(|slot| Some(slot) != first) {
        let message =
            "the keys of a transaction must have the same hash tag, such as {user}; nothing was done";
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    Ok(())
}

/// Checks the number of requests, and that their keys are in one slot.
fn check(steps: &[Box<dyn Operation>]) -> Result<(), Error> {
    check_slots(steps.iter().map(|step| Position::of(step.key())))?;
    if steps.len() > limits::TRANSACTION_REQUESTS_MAX {
        let message = format!(
            "a transaction has at most {} requests; nothing was done",
            limits::TRANSACTION_REQUESTS_MAX
        );
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    Ok(())
}
