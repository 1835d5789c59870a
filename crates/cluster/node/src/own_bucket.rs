//! The buckets of services for clients that name none, such as Redis clients that have selected another bucket.
//!
//! The first request for such a bucket creates it, through any gateway, and also if the client names the bucket.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use slipring_accounts::{Right, check};
use slipring_layout_group::PROPOSAL_PATIENCE;
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind};
use slipring_requests::{CallOptions, Mailbox, Turn};
use slipring_ring::Command;
use slipring_service::Service;
use slipring_tasks::Boxed;
use tokio::sync::oneshot;

use crate::node::Node;
use crate::service_table::{RedisAnswer, RedisOutcome, RedisTarget, ServiceCommand};

/// The number of checks whether all members know a new bucket, and the rest before the next one.
const CHECKS_MAX: usize = 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Node {
    /// The bucket of a service for clients that name none. Creates it if it is missing.
    ///
    /// # Errors
    /// `Invalid` if the service has no such bucket, and those of [`Node::propose`].
    pub async fn own_bucket<S: Service>(&self) -> Result<BucketId, Error> {
        let name = S::BUCKET.ok_or_else(|| {
            Error::new(
                ErrorKind::Invalid,
                format!("the service \"{}\" has no bucket of its own; name one", S::NAME),
            )
        })?;
        self.own_bucket_named(name, S::NAME).await
    }

    /// The name of the own bucket of the service with this name, if this node runs it and it has one.
    #[must_use]
    pub fn own_bucket_name(&self, service: &str) -> Option<&'static str> {
        self.running.services.own_bucket(service)
    }

    /// The bucket with this name, for a request of a service. Creates it if it is the service's own and is missing.
    /// Returns `None` if another bucket is missing.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub async fn bucket_for(&self, service: &str, name: &str) -> Result<Option<BucketId>, Error> {
        match self.bucket_named(name) {
            None if self.own_bucket_name(service) == Some(name) => {
                self.own_bucket_named(name, service).await.map(Some)
            }
            found => Ok(found),
        }
    }

    async fn own_bucket_named(&self, name: &str, service: &str) -> Result<BucketId, Error> {
        if let Some(bucket) = self.bucket_named(name) {
            return Ok(bucket);
        }
        // No rule for buckets contains one that does not exist yet.
        check(Right::Write, Some(BucketId(u32::MAX)), &[], &[])?;
        self.create_once(name, self.running.services.own_policy(service)).await
    }

    /// Creates a bucket, unless one has its name. Returns when all members know it.
    pub(crate) fn create_once<'a>(
        &'a self,
        name: &'a str,
        policy: BucketPolicy,
    ) -> Boxed<'a, Result<BucketId, Error>> {
        Boxed::new(async move {
            // Workers often start together, and a proposal of each would keep the layout group busy beyond their patience. The wait
            // has a limit, or requests would fail one after the other while the group has no majority.
            let _turn = tokio::time::timeout(PROPOSAL_PATIENCE, self.running.creating.lock()).await;
            if let Some(bucket) = self.bucket_named(name) {
                return Ok(bucket);
            }
            let invalid = |error| Error::new(ErrorKind::Invalid, format!("the bucket \"{name}\": {error}"));
            self.commit(Command::CreateBucket { name: name.parse().map_err(invalid)?, policy }).await?;
            // A member that does not know the bucket yet would refuse the request.
            self.await_members().await;
            self.bucket_named(name)
                .ok_or_else(|| Error::unavailable("the bucket was deleted again; nothing was done"))
        })
    }

    /// Waits a short time until all members that answer have the layout of this node.
    #[doc(hidden)]
    pub async fn await_members(&self) {
        self.poll_members().await;
    }

    /// As [`Node::await_members`]. Returns whether they have.
    pub(crate) fn poll_members(&self) -> Boxed<'_, bool> {
        Boxed::new(async move {
            let epoch = self.layout().epoch();
            for _ in 0..CHECKS_MAX {
                let status = self.status().await;
                if status.nodes.iter().flat_map(|node| &node.own).all(|own| own.epoch >= epoch) {
                    return true;
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            false
        })
    }

    /// The name of the bucket in which a Redis command runs, if it is not the selected one.
    #[must_use]
    #[inline(always)]
    pub fn bucket_instead(&self, command: &ServiceCommand, selected: BucketId) -> Option<&'static str> {
        let own = command.own_bucket?;
        let view = self.running.local.routing.load();
        let is_of_service = |bucket: &slipring_replica::BucketView| {
            let spec = &bucket.bucket.spec;
            spec.service() == command.service || spec.is_strong() && command.shares == Some(spec.service())
        };
        (!view.bucket(selected).is_some_and(is_of_service)).then_some(own)
    }

    /// An empty turn, for the Redis commands of one connection.
    #[must_use]
    pub fn turn(&self) -> Turn<RedisOutcome> {
        let requests = Arc::clone(&self.running.requests);
        slipring_requests::measured_batch(requests, |outcome| outcome.reply.held_bytes())
    }

    /// Runs a Redis command of a service on one key. The arguments begin with the key.
    ///
    /// With a transaction, the request is added to it instead.
    #[inline(always)]
    pub fn call_redis(
        &self,
        command: &ServiceCommand,
        target: RedisTarget<'_>,
        arguments: &[Bytes],
    ) -> RedisAnswer {
        let (bucket, is_alone) = (target.bucket, target.transaction.is_none());
        match self.bucket_instead(command, bucket).filter(|_| is_alone) {
            None => {
                let mut answer = command.call(&self.running.requests, target, arguments);
                // A service refuses the buckets of others at once, so commands that succeed pay nothing for this.
                if is_alone
                    && matches!(answer, RedisAnswer::Ready(Err(_)))
                    && let Some(instead) = self.redis_of_application(bucket, command, arguments)
                {
                    answer = instead;
                }
                answer
            }
            Some(name) => self.call_in_own_bucket(name, command, target, arguments),
        }
    }

    fn call_in_own_bucket(
        &self,
        name: &'static str,
        command: &ServiceCommand,
        target: RedisTarget<'_>,
        arguments: &[Bytes],
    ) -> RedisAnswer {
        let requests = &self.running.requests;
        match self.bucket_named(name) {
            Some(bucket) => command.call(requests, RedisTarget { bucket, ..target }, arguments),
            None => self.call_in_new_bucket((name, *target.options), command.clone(), arguments.to_vec()),
        }
    }

    fn call_in_new_bucket(
        &self,
        (name, options): (&'static str, CallOptions),
        command: ServiceCommand,
        arguments: Vec<Bytes>,
    ) -> RedisAnswer {
        let (client, answer) = oneshot::channel();
        let node = self.clone();
        self.running.local.peering.tasks.spawn("first request of a service", async move {
            let answer = match node.own_bucket_named(name, command.service).await {
                Ok(bucket) => {
                    let target = RedisTarget { bucket, options: &options, transaction: None, turn: None };
                    command.call(&node.running.requests, target, &arguments).wait(&Mailbox::default()).await
                }
                Err(error) => Err(error),
            };
            // A client that is gone needs no answer.
            drop(client.send(answer));
        });
        let stopped =
            || Error::new(ErrorKind::OutcomeUnknown, "the node stopped before the request was answered");
        RedisAnswer::Pending(Box::pin(answer.map(move |answer| answer.unwrap_or_else(|_| Err(stopped())))))
    }
}
