//! Transactions with conditions over HTTP and gRPC.

#[cfg(feature = "http")]
mod grpc;
#[cfg(feature = "http")]
mod http;

pub use slipring_coordination::txn::*;
#[cfg(feature = "http")]
use slipring_http::Routes;
#[cfg(feature = "http")]
use slipring_node::Node;

/// The HTTP route and the gRPC service for transactions with conditions.
#[cfg(feature = "http")]
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
