//! Locks for programs, and over HTTP and gRPC.

#[cfg(feature = "http")]
mod grpc;
mod handle;
#[cfg(feature = "http")]
mod http;

pub use handle::{Lock, lock_at};
pub use slipring_coordination::lock::*;
#[cfg(feature = "http")]
use slipring_http::Routes;
#[cfg(feature = "http")]
use slipring_node::Node;

/// The HTTP routes and the gRPC service for locks.
#[cfg(feature = "http")]
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
