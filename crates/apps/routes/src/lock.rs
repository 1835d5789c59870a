//! Locks for programs, and over HTTP and gRPC.

mod grpc;
mod handle;
mod http;

pub use handle::Lock;
use slipring_http::Routes;
pub use slipring_lock::*;
use slipring_node::Node;

/// The HTTP routes and the gRPC service for locks.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
