//! The rate limiter over HTTP and gRPC, and its decision while replicas are away.

mod decision;
mod grpc;
mod http;

pub(crate) use decision::verdict;
pub use decision::{DecidedBy, Decision, Question, decide};
pub use slipring_coordination::limiter::*;
use slipring_http::Routes;
use slipring_node::Node;

/// The HTTP routes and the gRPC service of the rate limiter.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
