//! The key-value service over HTTP and gRPC.

#[cfg(feature = "http")]
mod grpc;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "http")]
pub(crate) mod strings;
#[cfg(feature = "http")]
pub(crate) mod ttl;

#[cfg(feature = "http")]
use slipring_http::Routes;
pub use slipring_kv::*;
#[cfg(feature = "http")]
use slipring_node::Node;

/// The HTTP routes and the gRPC service for keys and values.
#[cfg(feature = "http")]
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
