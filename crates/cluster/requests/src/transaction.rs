//! Builds a transaction: requests of one client that run together.
//!
//! In a quorum bucket, the coordinator first reads all keys from a quorum. Then it runs the requests in order under one lock,
//! stores their changes at once, and sends the changed cells as one bundle. So each replica stores all changes or none.

use std::sync::Arc;

use bytes::Bytes;
use slipring_accounts::{KeyUse, Right, check};
use slipring_model::{BucketId, Error, Position, Together};
use slipring_service::Service;

use crate::admission::{admit, check_key, name_of};
use crate::batching::mailbox::{Delivery, Mailbox};
use crate::call::{Call, CallOptions};
use crate::commands::{CommandRequest, Commands, admitting};
use crate::commit::{Admitted, Committers, TransactionBody};
use crate::entrance::{ReplyTo, ToFuture, ToMailbox};
use crate::labels::{check_resolved, with_same_lookup};
use crate::operation::{Client, Typed};
use crate::permission::check_caller;
use crate::protocol::Protocol;
use crate::requests::Requests;
use crate::requests::item::transaction::TtlStart;
use crate::target::Target;

/// Requests that will run together. Nothing happens before [`Transaction::run`].
///
/// In a quorum bucket, all keys need the same hash tag, such as `{user}`. A strong bucket allows any keys.
#[must_use = "a transaction does nothing before it is run"]
pub struct Transaction {
    requests: Arc<Requests>,
    bucket: BucketId,
    /// Whether its requests were admitted for a strong bucket.
    is_strong: bool,
    /// The rules by which its keys have got their names.
    together: Together,
    options: CallOptions,
    body: TransactionBody,
}

impl Transaction {
    /// Begins a transaction on a bucket.
    pub fn new(requests: Arc<Requests>, bucket: BucketId) -> Self {
        let bucket = requests.local.routing.load().layout.conversions().current_id(bucket);
        let is_strong = is_strong(&requests, bucket);
        let together = requests.local.routing.load().layout.together(bucket).clone();
        Self {
            together,
            requests,
            bucket,
            is_strong,
            options: CallOptions::default(),
            body: TransactionBody::default(),
        }
    }

    /// Uses these options for all requests. Call it before the first [`Transaction::add`].
    pub fn with(self, options: CallOptions) -> Self {
        Self { options, ..self }
    }

    /// Changes nothing if one of the requests changes nothing.
    pub fn all_or_none(mut self) -> Self {
        self.body.is_all_or_none = true;
        self
    }

    /// Fails all requests with `Conflict` if a key has changed after a revision of its shard. Only strong buckets can do this.
    ///
    /// A key without a value may also count as changed once the shard's log has dropped that revision.
    pub fn unless_changed(&mut self, key: Bytes, revision: u64) {
        let allowed = check(Right::Read, Some(self.bucket), &[(&key, KeyUse::READS)], &[]);
        self.body.rejection = self.body.rejection.take().or(allowed.and_then(|()| check_key(&key)).err());
        self.body.conditions.unchanged.push((name_of(&self.together, key), revision));
    }

    /// Drops the changes of the last `count` requests if one of them changes nothing. Only strong buckets can do this.
    pub fn group_last(&mut self, count: usize) {
        self.body.conditions.groups.push(self.body.steps.len().saturating_sub(count)..self.body.steps.len());
    }

    /// Declares that the deadline in the last request is a TTL added to `start_ms`. A strong bucket then counts that TTL
    /// on the clock of its shard, from the moment at which the request runs.
    pub fn last_counts_from(&mut self, start_ms: u64) {
        if let Some(step) = self.body.steps.len().checked_sub(1) {
            self.body.conditions.ttl_starts.push(TtlStart { step, time_ms: start_ms });
        }
    }

    /// Removes the last `count` requests, as if they were never added.
    pub fn remove_last(&mut self, count: usize) {
        self.body.steps.truncate(self.body.steps.len().saturating_sub(count));
        self.body.conditions.ttl_starts.retain(|start| start.step < self.body.steps.len());
    }

    /// Counts a request that its gateway has refused, like one that [`Transaction::add`] refuses.
    pub fn refuse(&mut self, error: Error) {
        self.body.rejection.get_or_insert(error);
    }

    /// Adds a request. It sees the changes of the requests before it. The answer comes after [`Transaction::run`].
    ///
    /// A request with the footprint `Footprint::First` or with a query reads all cells of its key here, as with `Footprint::All`.
    pub fn add<S: Service>(
        &mut self,
        service: &'static S,
        key: Bytes,
        request: S::Request,
    ) -> Call<S::Response> {
        let name = match self.admit(service, key, &request) {
            Ok(name) => name,
            Err(error) => {
                self.refuse(error.clone());
                return Call::Ready(Err(error));
            }
        };
        let (client, call) = ToFuture.later();
        self.body.steps.push(Box::new(Typed::<S>::new(
            service,
            name,
            request,
            Some(Client::Here(client)),
            None,
        )));
        call
    }

    /// Returns the name of the header of the key.
    fn admit<S: Service>(&self, service: &S, key: Bytes, request: &S::Request) -> Result<Bytes, Error> {
        check_caller(service, self.bucket, &key, request)?;
        self.requests.hot_keys.note(service, (self.bucket, &key), request);
        let name = name_of(&self.together, key);
        let view = self.requests.local.routing.load();
        let target =
            Target::of(&view, view.layout.conversions().current_id(self.bucket), Position::of(&name))?;
        admit(&self.requests, target, Protocol::of(target.bucket), service, &name, request, &self.options)?;
        Ok(name)
    }

    /// Runs all requests. Each answers its own call. If the transaction fails, all of them get the same error.
    pub fn run(mut self) {
        let requests = Arc::clone(&self.requests);
        let Some(bucket) = requests.unfenced(self.bucket) else {
            return requests.local.peering.tasks.spawn(
                "transaction at a fence",
                with_same_lookup(async move {
                    match self.requests.pass_fence(self.bucket, &mut self.options).await {
                        Ok(_) => self.run(),
                        Err(error) => self.body.answer(&self.requests, Err(error)),
                    }
                }),
            );
        };
        if std::mem::replace(&mut self.bucket, bucket) != bucket
            && self.is_strong
            && !is_strong(&requests, bucket)
        {
            return self.body.answer(&requests, Err(slipring_replica::switching()));
        }
        let mut committers = Committers::default();
        self.add_to(&mut committers);
        committers.start(&requests);
    }

    /// As [`Transaction::run`], with one more call for the outcome of the whole. Only strong buckets can do this.
    pub fn commit(mut self) -> Call<()> {
        let (client, call) = ToFuture.later();
        self.body.client = Some(client);
        self.run();
        call
    }

    pub(crate) fn commit_to(mut self, committers: &mut Committers) -> Call<()> {
        let (client, call) = ToFuture.later();
        self.body.client = Some(client);
        if self.is_strong {
            self.add_to(committers);
        } else {
            self.body.answer(&self.requests, Err(slipring_replica::switching()));
        }
        call
    }

    pub(crate) fn add_to(self, committers: &mut Committers) {
        let Self { requests, bucket, together, options, body, .. } = self;
        let position = body.names().next().map(|name| Position::of(name)).unwrap_or_default();
        let view = requests.local.routing.load();
        let checked = requests.check_open().and_then(|()| check_resolved(&view, bucket));
        match checked.and_then(|()| Target::of(&view, bucket, position)) {
            // A conversion has changed the rules since the transaction began.
            Ok(target) if target.bucket.bucket.policy.together != together => {
                body.answer(&requests, Err(slipring_replica::switching()));
            }
            Ok(target) => {
                let admitted =
                    Admitted { requests: &requests, target, options: &options, began: requests.local.now() };
                committers.of(Protocol::of(target.bucket)).committer().add_transaction(admitted, body);
            }
            Err(error) => body.answer(&requests, Err(error)),
        }
    }
}

/// As [`Transaction::add`], for commands whose replies go to `mailbox`. Only a strong bucket takes several in one call.
pub fn add_commands<C: Commands>(
    transaction: &mut Transaction,
    mailbox: &Mailbox<C::Replies>,
    key: Bytes,
    commands: C,
) -> Delivery<C::Replies> {
    let Transaction { requests, bucket, options, is_strong, .. } = &*transaction;
    let name = name_of(&transaction.together, key.clone());
    let view = requests.local.routing.load();
    let admitted = if *is_strong || commands.count() == 1 {
        Target::of(&view, view.layout.conversions().current_id(*bucket), Position::of(&name))
            .and_then(|target| admitting::admit(requests, target, &key, &commands, options))
    } else {
        Err(slipring_replica::switching())
    };
    drop(view);
    if let Err(error) = admitted {
        transaction.refuse(error.clone());
        return Delivery::Ready(Err(error));
    }
    let (client, delivery) = ToMailbox { mailbox, convert: Ok }.later();
    transaction.body.steps.push(Box::new(CommandRequest::new(name, commands, Some(client))));
    delivery
}

fn is_strong(requests: &Requests, bucket: BucketId) -> bool {
    requests.local.routing.load().is_strong(bucket)
}
