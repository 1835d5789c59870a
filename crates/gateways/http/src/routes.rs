//! The routes that an application adds to the HTTP port.

use axum::Router;
use slipring_node::Node;

use crate::grpc::Services;

/// HTTP routes and gRPC services of one application.
///
/// The port applies its limits, its checks of hosts and origins, and its format of errors to them.
pub struct Routes {
    /// The HTTP routes.
    pub http: Router<Node>,
    /// The HTTP routes in OpenAPI 3.1, as JSON with at least `paths`. The port refuses query parameters that are not
    /// in it.
    pub openapi: &'static str,
    /// The gRPC services.
    pub grpc: Services,
}
