//! Connections that may write only the data that clusters share.
//!
//! A sidecar with nodes of several clusters begins each connection with [`GLOBAL_WRITES`]. In whichever cluster a write to a local bucket
//! arrived, it would succeed, and the readers in the other clusters would never see it.
//!
//! Invariant: a request that this file does not know counts as a write of local data, so a new route cannot forget the check.

use axum::http::{Method, Request};
use slipring_model::BucketId;
use slipring_node::Node;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};

/// The first line of a connection that may write only to global buckets. The Redis port accepts the same line as a command.
///
/// It is no HTTP request, so a node that does not know it closes the connection.
pub const GLOBAL_WRITES: &str = "HELLO GLOBAL-WRITES\r\n";
/// The reply to [`GLOBAL_WRITES`], on both ports. A client must wait for it.
pub const GLOBAL_WRITES_ACCEPTED: &str = "+OK\r\n";
/// Each response on such a connection has this header, so that a client of the sidecar does not go around it.
pub const GLOBAL_WRITES_HEADER: &str = "slipring-global-writes";

pub(crate) const REFUSAL: &str = "the request may change data that is not global, and the sidecar may have nodes of several clusters in \
                                  --node; nothing was done: use a global bucket, or a sidecar with the nodes of one cluster";

/// The beginnings of the paths that change no local data, whatever their method is.
const HARMLESS_PATHS: [&str; 8] = [
    "/grpc.",
    "/slipring.v1.Channels/",
    "/slipring.v1.Cluster/",
    "/slipring.v1.Names/",
    "/store/",
    "/v1/channels/",
    "/v1/inspect/",
    "/v1/names/",
];
/// The other methods of gRPC that only read.
const GRPC_READS: [&str; 11] = [
    "Buckets/List",
    "Kv/Get",
    "Kv/Scan",
    "Locks/Get",
    "Logs/Prove",
    "Logs/ProveConsistency",
    "Logs/Read",
    "Logs/Status",
    "Queues/GetStats",
    "Queues/List",
    "Watches/Watch",
];
/// The beginnings of the paths that write to one bucket, which their handler finds with `bucket_of`.
const BUCKET_PATHS: [&str; 7] = [
    "/slipring.v1.Kv/",
    "/slipring.v1.Services/",
    "/slipring.v1.Transactions/",
    "/v1/collections/",
    "/v1/kv/",
    "/v1/services/",
    "/v1/txn/",
];

tokio::task_local! {
    static NEEDS_GLOBAL_BUCKET: ();
}

/// The data that a connection may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteScope {
    All,
    Global,
}

/// The decision about one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Allowed,
    /// It must run within [`needing_global_bucket`].
    NeedsGlobalBucket,
    Refused,
}

impl WriteScope {
    /// Waits for the first bytes of a connection, and answers [`GLOBAL_WRITES`]. All other bytes stay in the returned stream.
    pub(crate) async fn negotiate<S: AsyncRead + AsyncWrite + Unpin>(
        stream: S,
    ) -> std::io::Result<(Self, BufReader<S>)> {
        // Larger reads bypass this buffer.
        let mut stream = BufReader::with_capacity(GLOBAL_WRITES.len(), stream);
        // A line that arrives in pieces fails as an HTTP request, and so never yields a connection with the wider scope.
        if stream.fill_buf().await? != GLOBAL_WRITES.as_bytes() {
            return Ok((Self::All, stream));
        }
        stream.consume(GLOBAL_WRITES.len());
        stream.write_all(GLOBAL_WRITES_ACCEPTED.as_bytes()).await?;
        stream.flush().await?;
        Ok((Self::Global, stream))
    }

    pub(crate) fn judge<B>(self, request: &Request<B>, is_grpc: bool) -> Verdict {
        if self == Self::All {
            return Verdict::Allowed;
        }
        let path = request.uri().path();
        let is_read = match is_grpc {
            true => path.strip_prefix("/slipring.v1.").is_some_and(|method| GRPC_READS.contains(&method)),
            false => matches!(*request.method(), Method::GET | Method::HEAD),
        };
        if is_read || HARMLESS_PATHS.iter().any(|start| path.starts_with(start)) {
            Verdict::Allowed
        } else if BUCKET_PATHS.iter().any(|start| path.starts_with(start)) {
            Verdict::NeedsGlobalBucket
        } else {
            Verdict::Refused
        }
    }
}

/// Runs a request for which [`excludes`] is true of each local bucket.
pub(crate) fn needing_global_bucket<F: Future>(request: F) -> impl Future<Output = F::Output> {
    NEEDS_GLOBAL_BUCKET.scope((), request)
}

/// Whether the current request must not use this bucket.
pub(crate) fn excludes(node: &Node, bucket: BucketId) -> bool {
    NEEDS_GLOBAL_BUCKET.try_with(|()| ()).is_ok()
        && !node.layout().buckets().get(&bucket).is_some_and(|entry| entry.policy.is_global())
}
