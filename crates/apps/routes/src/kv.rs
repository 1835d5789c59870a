//! The key-value service over HTTP and gRPC.

mod grpc;
mod http;
pub(crate) mod strings;
pub(crate) mod ttl;

use slipring_http::Routes;
pub use slipring_kv::*;
use slipring_node::Node;

/// The HTTP routes and the gRPC service for keys and values.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
