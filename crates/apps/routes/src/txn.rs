//! Transactions with conditions over HTTP and gRPC.

mod grpc;
mod http;

use slipring_http::Routes;
use slipring_node::Node;
pub use slipring_txn::*;

/// The HTTP route and the gRPC service for transactions with conditions.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
