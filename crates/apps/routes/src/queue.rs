//! Queues for programs, and over HTTP and gRPC.

mod grpc;
mod handle;
mod http;
mod list;
mod message;

pub use handle::Queue;
pub use message::{NewMessage, Sent};
use slipring_http::Routes;
use slipring_node::Node;
pub use slipring_queue::*;

/// The HTTP routes and the gRPC service for queues.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
