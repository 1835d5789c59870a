//! Transactions with conditions over HTTP and gRPC.

mod grpc;
mod http;

pub use slipring_coordination::txn::*;
use slipring_http::Routes;
use slipring_node::Node;

/// The HTTP route and the gRPC service for transactions with conditions.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
