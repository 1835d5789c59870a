//! Unique names for programs, and over HTTP and gRPC.

#[cfg(feature = "http")]
mod grpc;
#[cfg(feature = "http")]
mod http;

pub use slipring_federation::{
    Inspection, LIST_NAMES_MAX, Listed, Listing, Names, Owner, Put, Reading, VALUE_BYTES_MAX,
};
#[cfg(feature = "http")]
use slipring_http::Routes;
#[cfg(feature = "http")]
use slipring_node::Node;

#[cfg(feature = "http")]
pub use crate::regions::Nearest;

/// The HTTP routes and the gRPC service for unique names.
#[cfg(feature = "http")]
#[must_use]
pub fn routes(node: &Node) -> Routes {
    Routes { http: http::router(), openapi: http::OPENAPI, grpc: grpc::services(node) }
}
