//! Locks for programs, and over HTTP and gRPC.

mod grpc;
mod handle;
mod http;

pub use handle::Lock;
pub use slipring_coordination::lock::*;
use slipring_http::Routes;
use slipring_node::Node;

/// The HTTP routes and the gRPC service for locks.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
