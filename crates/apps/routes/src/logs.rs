//! Audit logs for programs, and over HTTP and gRPC.

#[cfg(feature = "http")]
mod grpc;
#[cfg(feature = "http")]
mod http;

#[cfg(feature = "http")]
use slipring_http::Routes;
pub use slipring_logs::{BUCKET_LOG_PREFIX, CLUSTER_LOG, Logs, tlog};
pub use slipring_logs::{Log, LogStatus};
#[cfg(feature = "http")]
use slipring_node::Node;

#[cfg(feature = "http")]
const NO_LOG: &str = "there is no such log; `slipring log list` shows all, and `slipring log enable` begins those of the cluster";
#[cfg(feature = "http")]
const NO_ENTRY: &str =
    "the log does not exist, or has no such entry yet; `slipring log list` shows the sizes";
#[cfg(feature = "http")]
const NOT_WITNESSED: &str =
    "no other cluster has signed a checkpoint with this entry yet; see `slipring federation status`";

/// The HTTP routes and the gRPC service for audit logs.
#[cfg(feature = "http")]
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
