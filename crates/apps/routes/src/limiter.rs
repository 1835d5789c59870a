//! The rate limiter over HTTP and gRPC, and its decision while replicas are away.

mod decision;
#[cfg(feature = "http")]
mod grpc;
#[cfg(feature = "http")]
mod http;

#[cfg(feature = "http")]
pub(crate) use decision::verdict;
pub use decision::{DecidedBy, Decision, Question, decide};
pub use slipring_coordination::limiter::*;
#[cfg(feature = "http")]
use slipring_http::Routes;
#[cfg(feature = "http")]
use slipring_node::Node;

/// The HTTP routes and the gRPC service of the rate limiter.
#[cfg(feature = "http")]
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
