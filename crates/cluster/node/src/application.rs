//! The contract of an application that has workers of its own, such as the federation.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_model::Error;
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
}
