//! The routes of the shop. Any copy of the program answers any request.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use slipring::{Error, ErrorKind, Node};

use crate::service::{Reply, Request, TICKETS};

pub(crate) fn routes(node: Node) -> Router {
    Router::new()
        .route("/events/{event}", get(list))
        .route("/events/{event}/orders/{order}", put(buy))
        .route("/events/{event}/reduced-orders/{order}", put(buy_reduced))
        .route("/ready", get(ready))
        .route("/metrics", get(metrics))
        .with_state(node)
}

async fn list(State(node): State<Node>, Path(event): Path<String>) -> Response {
    respond(call(&node, event, Request::List).await)
}

async fn buy(State(node): State<Node>, Path((event, order)): Path<(String, String)>) -> Response {
    respond(call(&node, event, Request::Buy { order }).await)
}

async fn buy_reduced(State(node): State<Node>, Path((event, order)): Path<(String, String)>) -> Response {
    if node.service_version(&TICKETS) < 2 {
        return (StatusCode::SERVICE_UNAVAILABLE, "reduced tickets are not on sale yet").into_response();
    }
    respond(call(&node, event, Request::BuyReduced { order }).await)
}

async fn ready(State(node): State<Node>) -> Result<(), (StatusCode, String)> {
    node.is_ready().map_err(|reason| (StatusCode::SERVICE_UNAVAILABLE, reason))
}

async fn metrics(State(node): State<Node>) -> String {
    node.metrics()
}

async fn call(node: &Node, event: String, request: Request) -> Result<Reply, Error> {
    node.bucket_of(&TICKETS).await?.call(&TICKETS, event, request).await
}

fn respond(result: Result<Reply, Error>) -> Response {
    match result {
        Ok(Reply::Sold(ticket)) => Json(ticket).into_response(),
        Ok(Reply::SoldOut) => (StatusCode::CONFLICT, "sold out").into_response(),
        Ok(Reply::Listed(tickets)) => Json(tickets).into_response(),
        Err(error) => (status(error.kind), error.to_string()).into_response(),
    }
}

fn status(kind: ErrorKind) -> StatusCode {
    match kind {
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::Conflict | ErrorKind::Unavailable | ErrorKind::Overloaded => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        ErrorKind::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
