//! The contract of an application that has workers of its own, such as the federation.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_model::{BucketId, Error, ErrorKind};
use slipring_ring::Changes;
use slipring_service::RedisReply;

/// An application that stands between clients and the buckets of its service. Clients cannot scan, watch or clear those buckets.
pub trait Application: Any + Send + Sync {
    /// The name of its service.
    fn service(&self) -> &'static str;

    /// Answers a Redis command of another service, for a client that has selected a bucket of the application. The arguments begin
    /// with the key.
    fn redis(
        self: Arc<Self>,
        command: &str,
        arguments: &[Bytes],
    ) -> BoxFuture<'static, Result<RedisReply, Error>>;

    /// Answers a question that the application has asked with [`Internals::ask_application`](crate::Internals::ask_application).
    fn answer(self: Arc<Self>, _question: Bytes, _data: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(std::future::ready(Err(Error::new(
            ErrorKind::Invalid,
            "the application answers no questions",
        ))))
    }

    /// The number of keys that clients see in its bucket. `None` if that is the number of stored keys.
    fn count_keys(self: Arc<Self>) -> BoxFuture<'static, Result<Option<u64>, Error>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The reasons why no node should be stopped now, as sentences for people. It must return quickly.
    fn cautions(&self) -> Vec<String> {
        Vec::new()
    }

    /// The reason why a change of the nodes' roles would lose data of the application. Force overrides it.
    fn objection(self: Arc<Self>, _changes: Changes) -> BoxFuture<'static, Option<String>> {
        Box::pin(std::future::ready(None))
    }

    /// Runs before this node proposes to rename a bucket of any service. An error rejects the change.
    fn prepare_rename(self: Arc<Self>, _bucket: BucketId) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Runs before this node proposes `shards=auto` for a bucket. An error rejects the change.
    fn prepare_splits(self: Arc<Self>, _bucket: BucketId) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Runs before this node proposes to convert a bucket. An error rejects the conversion.
    fn prepare_conversion(self: Arc<Self>, _bucket: BucketId) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Runs before this node proposes to delete a bucket of any service. An error rejects the deletion.
    fn prepare_deletion(self: Arc<Self>, _bucket: BucketId) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
