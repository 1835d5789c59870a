//! The key of a lock or a queue, and the bucket that a client names for it.

#[cfg(feature = "http")]
mod buckets;

use std::time::Duration;

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_node::{CallOptions, Node};
use slipring_service::Service;

#[cfg(feature = "http")]
pub(crate) use buckets::{grpc_bucket, http_bucket};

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

/// A duration for a service. A fraction of a millisecond counts as a whole one.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The error for a response that does not belong to its request.
pub(crate) fn wrong_response() -> Error {
    Error::new(ErrorKind::Internal, "the service gave a response of the wrong kind; please report this bug")
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target").field("bucket", &self.bucket).field("key", &self.key).finish_non_exhaustive()
    }
}
