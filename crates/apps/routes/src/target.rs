//! The key of a lock or a queue, and the bucket that a client names for it.

use std::time::Duration;

use bytes::Bytes;
use slipring_http::{Failure, grpc};
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_node::{CallOptions, Node};
use slipring_service::Service;
use tonic::Status;

/// A key of a bucket, and the options of its requests.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) node: Node,
    pub(crate) bucket: BucketId,
    pub(crate) key: Bytes,
    pub(crate) options: CallOptions,
}

impl Target {
    pub(crate) fn new(node: &Node, bucket: BucketId, key: Bytes) -> Self {
        Self { node: node.clone(), bucket, key, options: CallOptions::default() }
    }

    /// The same key, with a time limit for each request.
    pub(crate) fn within(self, deadline: Option<Duration>) -> Self {
        Self { options: CallOptions { deadline, ..self.options }, ..self }
    }

    pub(crate) async fn call<S: Service>(
        &self,
        service: &'static S,
        request: S::Request,
    ) -> Result<S::Response, Error> {
        if !(1..=limits::KEY_BYTES_MAX).contains(&self.key.len()) {
            let message = format!(
                "the name of a {} must have 1 to {} bytes; nothing was changed",
                S::NAME,
                limits::KEY_BYTES_MAX
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        self.node.call_shared(service, self.bucket, self.key.clone(), request, self.options).await
    }
}

/// The bucket that an HTTP request names, or else the service's own.
pub(crate) async fn http_bucket<S: Service>(node: &Node, name: Option<&str>) -> Result<BucketId, Failure> {
    let name = name.or(S::BUCKET).unwrap_or_default();
    node.bucket_for(S::NAME, name).await?.map_or_else(|| slipring_http::bucket_of(node, name), Ok)
}

/// The bucket that a gRPC call names. An empty name means the service's own.
pub(crate) async fn grpc_bucket<S: Service>(node: &Node, name: &str) -> Result<BucketId, Status> {
    let name = if name.is_empty() { S::BUCKET.unwrap_or_default() } else { name };
    node.bucket_for(S::NAME, name)
        .await
        .map_err(grpc::failed)?
        .map_or_else(|| grpc::bucket_of(node, name), Ok)
}

/// A duration for a service. A fraction of a millisecond counts as a whole one.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The error for a response that does not belong to its request.
pub(crate) fn wrong_response() -> Error {
    Error::new(ErrorKind::Internal, "the service gave a response of the wrong kind; please report this bug")
}
