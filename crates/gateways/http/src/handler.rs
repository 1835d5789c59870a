//! Gives all HTTP handlers one type, so that axum's routes and services are compiled once and not for each handler.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures::future::BoxFuture;
use slipring_node::Node;

type Responding = BoxFuture<'static, Response>;

/// A handler without the types of its function and its extractors.
#[derive(Clone)]
pub struct ErasedHandler(Arc<dyn Fn(Request, Node) -> Responding + Send + Sync>);

/// Wraps an async function for a route, as in `get(erased(list))`. Axum boxes its future anyway, so a request allocates
/// nothing more.
pub fn erased<T>(handler: impl Handler<T, Node, Future = Responding>) -> ErasedHandler {
    ErasedHandler(Arc::new(move |request, node| handler.clone().call(request, node)))
}

impl Handler<(), Node> for ErasedHandler {
    type Future = Responding;

    fn call(self, request: Request, node: Node) -> Responding {
        (self.0)(request, node)
    }
}
