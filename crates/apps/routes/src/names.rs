//! Unique names for programs, and over HTTP and gRPC.

mod grpc;
mod http;

pub use slipring_federation::{
    Inspection, LIST_NAMES_MAX, Listed, Listing, Names, Owner, Put, Reading, VALUE_BYTES_MAX,
};
use slipring_http::Routes;
use slipring_node::Node;

pub use crate::regions::Nearest;

/// The HTTP routes and the gRPC service for unique names.
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
