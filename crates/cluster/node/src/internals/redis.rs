//! The Redis commands of a node's services, as the Redis ports call them.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use slipring_model::{BucketId, Error, ErrorKind, NodeId};
use slipring_requests::{CallOptions, Mailbox, Turn};
use tokio::sync::oneshot;

use super::Internals;
use crate::service_table::{RedisAnswer, RedisOutcome, RedisTarget, ServiceCommand};
use crate::{Call, Commands};

impl<'n> Internals<'n> {
    /// The Redis commands of this node's services.
    #[must_use]
    pub fn redis_commands(self) -> &'n [ServiceCommand] {
        self.node.running.services.commands()
    }

    /// The address of a member for Redis Cluster clients. Empty if the member has not announced one, as in older
    /// releases.
    #[must_use]
    pub fn redis_cluster_address(self, node: NodeId) -> String {
        self.node.running.local.peering.redis_cluster_address(node)
    }

    /// The name of the bucket in which a Redis command runs, if it is not the selected one.
    #[must_use]
    #[inline(always)]
    pub fn bucket_instead(self, command: &ServiceCommand, selected: BucketId) -> Option<&'static str> {
        let own = command.own_bucket?;
        let view = self.node.running.local.routing.load();
        let is_of_service = |bucket: &slipring_replica::BucketView| {
            let policy = &bucket.bucket.policy;
            policy.service == command.service
                || policy.is_strong() && command.shares == Some(policy.service.as_str())
        };
        (!view.bucket(selected).is_some_and(is_of_service)).then_some(own)
    }

    /// An empty turn, for the Redis commands of one connection.
    #[must_use]
    pub fn turn(self) -> Turn<RedisOutcome> {
        let requests = Arc::clone(&self.node.running.requests);
        slipring_requests::measured_batch(requests, |outcome| outcome.reply.held_bytes())
    }

    /// A time in Unix microseconds that begins at `now_ms`, and that no other caller gets.
    #[must_use]
    pub fn distinct_us(self, now_ms: u64) -> u64 {
        self.node.running.distinct_times.next_us(now_ms)
    }

    /// Runs commands on their own, in no order with other requests. `key` is their first one.
    pub fn call_commands<C: Commands>(
        self,
        bucket: BucketId,
        key: Bytes,
        commands: C,
        options: CallOptions,
    ) -> Call<C::Replies> {
        slipring_requests::call_commands(&self.node.running.requests, bucket, key, commands, options)
    }

    /// Runs a Redis command of a service on one key. The arguments begin with the key.
    ///
    /// With a transaction, the request is added to it instead.
    #[inline(always)]
    pub fn call_redis(
        self,
        command: &ServiceCommand,
        target: RedisTarget<'_>,
        arguments: &[Bytes],
    ) -> RedisAnswer {
        let (bucket, is_alone) = (target.bucket, target.transaction.is_none());
        match self.bucket_instead(command, bucket).filter(|_| is_alone) {
            None => {
                let mut answer = command.call(&self.node.running.requests, target, arguments);
                // A service refuses the buckets of others at once, so commands that succeed pay nothing for this.
                if is_alone
                    && matches!(answer, RedisAnswer::Ready(Err(_)))
                    && let Some(instead) = self.node.redis_of_application(bucket, command, arguments)
                {
                    answer = instead;
                }
                answer
            }
            Some(name) => self.call_in_own_bucket(name, command, target, arguments),
        }
    }

    fn call_in_own_bucket(
        self,
        name: &'static str,
        command: &ServiceCommand,
        target: RedisTarget<'_>,
        arguments: &[Bytes],
    ) -> RedisAnswer {
        let requests = &self.node.running.requests;
        match self.node.bucket_named(name) {
            Some(bucket) => command.call(requests, RedisTarget { bucket, ..target }, arguments),
            None => self.call_in_new_bucket((name, *target.options), command.clone(), arguments.to_vec()),
        }
    }

    fn call_in_new_bucket(
        self,
        (name, options): (&'static str, CallOptions),
        command: ServiceCommand,
        arguments: Vec<Bytes>,
    ) -> RedisAnswer {
        let (client, answer) = oneshot::channel();
        let node = self.node.clone();
        self.node.running.local.peering.tasks.spawn("first request of a service", async move {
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
