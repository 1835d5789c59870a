//! The rate limiter for programs and over HTTP and gRPC, and its decision while replicas are away.

mod decision;
#[cfg(feature = "http")]
mod grpc;
mod handle;
#[cfg(feature = "http")]
mod http;

#[cfg(feature = "http")]
pub(crate) use decision::verdict;
pub use decision::{DecidedBy, Decision, Question, decide};
pub use handle::{LimitDecision, RateLimiter, limiter_at};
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
