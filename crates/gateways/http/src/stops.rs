//! Routes for the stop of a node: whether it is safe, and its reservation.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Json;
use serde::{Deserialize, Deserializer};
use slipring_node::{Node, StopAdvice, StopReservation};

use super::failure::Failure;
use super::json::JsonBody;
use super::parameters::Parameters;

/// The parameters of the question whether a node may be stopped.
#[derive(Deserialize)]
pub(super) struct Stop {
    /// Whether every bucket must stay available, too. By default it must, except on a single node.
    #[serde(default, deserialize_with = "given_boolean")]
    strict: Option<bool>,
}

/// Whether any one node may be stopped now: no partition lacks a copy that it could have, and the layout group would
/// keep a majority of its voters.
///
/// # Operation
/// - Tag: Cluster
/// - Query `strict`: Whether to answer 503 if a stop is an outage of a bucket. By default true, except on a single node. `{ type = "boolean" }`
/// - 200: A node may be stopped. outage lists the buckets that need every copy, and so fail until it returns.
/// - 503 [`StopAdvice`]: No node should be stopped: is_whole, short, moving, reasons, outage.
pub(super) async fn advise(
    State(node): State<Node>,
    Parameters(stop): Parameters<Stop>,
) -> (StatusCode, Json<StopAdvice>) {
    answer(StopReservation(&node).advice(stop.strict).await)
}

/// Reserves the next stop for this node, if it may be stopped now. No other node is granted a stop until this one has started again,
/// has left the cluster, or has released it.
///
/// # Operation
/// - Tag: Cluster
/// - Query `strict`: Whether to answer 503 if a stop is an outage of a bucket. By default true, except on a single node. `{ type = "boolean" }`
/// - 200: This node may be stopped.
/// - 503 [`StopAdvice`]: It must not be stopped, and nothing was reserved.
pub(super) async fn reserve(
    State(node): State<Node>,
    Parameters(stop): Parameters<Stop>,
    _: JsonBody,
) -> Result<(StatusCode, Json<StopAdvice>), Failure> {
    Ok(answer(StopReservation(&node).reserve(stop.strict).await?))
}

/// Ends the reservation of this node, if it has one.
///
/// # Operation
/// - Tag: Cluster
/// - 204: This node has no reservation.
pub(super) async fn release(State(node): State<Node>) -> Result<StatusCode, Failure> {
    StopReservation(&node).release().await?;
    Ok(StatusCode::NO_CONTENT)
}

fn answer((is_allowed, advice): (bool, StopAdvice)) -> (StatusCode, Json<StopAdvice>) {
    let status = if is_allowed { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(advice))
}

fn given_boolean<'d, D: Deserializer<'d>>(field: D) -> Result<Option<bool>, D::Error> {
    slipring_input::field::boolean(field).map(Some)
}
