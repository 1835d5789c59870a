//! Routes for the state of the node and its cluster.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::Deserialize;
use slipring_node::accounts::{Right, check};
use slipring_node::{Node, StopAdvice};

use super::parameters::Parameters;

/// Whether the process runs.
pub(super) async fn alive() -> &'static str {
    "ok\n"
}

pub(super) async fn cluster(State(node): State<Node>) -> impl IntoResponse {
    Json(slipring_node::status_json(&node).await)
}

/// The parameters of the question whether a node may be stopped.
#[derive(Deserialize)]
pub(super) struct Stop {
    /// Whether every bucket must stay available, too.
    #[serde(default, deserialize_with = "slipring_input::field::boolean")]
    strict: bool,
}

/// Whether one node may be stopped now.
pub(super) async fn ok_to_stop(
    State(node): State<Node>,
    Parameters(stop): Parameters<Stop>,
) -> impl IntoResponse {
    let advice = StopAdvice::of(&node.status().await);
    let status =
        if advice.allows_stop(stop.strict) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(advice))
}

/// The parameters of a readiness probe.
#[derive(Deserialize)]
pub(super) struct Probe {
    /// Whether every partition must have all its copies, too.
    #[serde(default, deserialize_with = "slipring_input::field::boolean")]
    whole: bool,
}

pub(super) async fn ready(
    State(node): State<Node>,
    Parameters(probe): Parameters<Probe>,
) -> impl IntoResponse {
    let judged = match node.is_ready() {
        Ok(()) if probe.whole => {
            let reasons = node.status().await.wholeness.reasons;
            // The reasons name nodes.
            match check(Right::Observe, None, &[], &[]) {
                _ if reasons.is_empty() => Ok(()),
                Ok(()) => Err(reasons.join("; ")),
                Err(_) => Err("some data lacks copies; log in to see the reasons".to_owned()),
            }
        }
        judged => judged.map_err(|reason| reason.to_string()),
    };
    match judged {
        Ok(()) => (StatusCode::OK, node.why_reads_only().map_or("ready\n".to_owned(), ready_to_read)),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
    }
}

/// Load balancers may still send clients here: the node forwards writes to replicas with free space.
fn ready_to_read(reason: String) -> String {
    format!("ready for reads only: {reason}\n")
}

pub(super) async fn metrics(State(node): State<Node>) -> impl IntoResponse {
    ([("content-type", "application/openmetrics-text; version=1.0.0; charset=utf-8")], node.metrics())
}
