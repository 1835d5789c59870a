//! Queues for programs, and over HTTP and gRPC.

#[cfg(feature = "http")]
mod grpc;
mod handle;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "http")]
mod list;
mod message;

pub use handle::{Queue, queue_at};
pub use message::{NewMessage, Sent};
#[cfg(feature = "http")]
use slipring_http::Routes;
#[cfg(feature = "http")]
use slipring_node::Node;
pub use slipring_queue::*;

/// The HTTP routes and the gRPC service for queues.
#[cfg(feature = "http")]
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
