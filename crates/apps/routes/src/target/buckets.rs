//! The bucket that a client of a port names for a lock or a queue.

use slipring_http::{Failure, grpc, note_bucket};
use slipring_model::BucketId;
use slipring_node::{Internals, Node};
use slipring_service::Service;
use tonic::Status;

/// The bucket that an HTTP request names, or else the service's own.
pub(crate) async fn http_bucket<S: Service>(node: &Node, name: Option<&str>) -> Result<BucketId, Failure> {
    let name = name.or(S::BUCKET).unwrap_or_default();
    Internals::of(node)
        .bucket_for(S::NAME, name)
        .await?
        .inspect(|bucket| note_bucket(*bucket))
        .map_or_else(|| slipring_http::bucket_of(node, name), Ok)
}

/// The bucket that a gRPC call names. An empty name means the service's own.
pub(crate) async fn grpc_bucket<S: Service>(node: &Node, name: &str) -> Result<BucketId, Status> {
    let name = if name.is_empty() { S::BUCKET.unwrap_or_default() } else { name };
    Internals::of(node)
        .bucket_for(S::NAME, name)
        .await
        .map_err(grpc::failed)?
        .inspect(|bucket| note_bucket(*bucket))
        .map_or_else(|| grpc::bucket_of(node, name), Ok)
}
