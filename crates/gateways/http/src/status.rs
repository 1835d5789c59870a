//! Routes for the state of the node and its cluster.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::Deserialize;
use slipring_node::accounts::{Right, check};
use slipring_node::{Node, StopAdvice};

use super::parameters::Parameters;

/// Whether the process runs. /health is the same as /healthz, for clients of older systems.
///
/// # Operation
/// - Tag: Health
/// - 200: The process runs.
pub(super) async fn alive(State(text): State<Option<&'static str>>) -> &'static str {
    text.unwrap_or("ok\n")
}

/// The cluster as this node sees it.
///
/// # Operation
/// - Tag: Cluster
/// - 200 [`slipring_node::Status`]: Members, buckets, the leader (layout_leader) and the voters (layout_voters) of the
///   layout group, and the status that each member reports of itself. That status includes the leader, the term and the
///   last entry of the layout group that the member knows (own.group). version is the release number, of this node and
///   of each member; it is null for a member that does not answer, or runs a release before 0.1.3. A strong bucket has
///   shards, each with shard, leader, term, revision, bytes and replicas. Each replica that answered has node,
///   is_voter, is_whole and lag, in log entries. own.load has the requests of a member's clients since its start:
///   rejected, unknown, and the histograms reads and writes, in which entry n counts durations of up to 2^n
///   microseconds that no earlier entry counts. Its at_ms is the time of the report on a steady clock of that member.
///   wanted_copies is the number of copies that a bucket asks for in a cluster of this size.
///   `{ properties = { version.type = "string", nodes.items.properties.version.type = ["string", "null"],
///   buckets.items.properties.wanted_copies.type = "integer",
///   wholeness.properties.outage = { type = "array", items.type = "string" } } }`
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

/// Whether any one node may be stopped now: no partition lacks a copy that it could have, and the layout group would
/// keep a majority of its voters.
///
/// # Operation
/// - Tag: Cluster
/// - Query `strict`: Also answer 503 if a stop is an outage of a bucket. `{ type = "boolean" }`
/// - 200: A node may be stopped. outage lists the buckets that need every copy, and so fail until it returns.
/// - 503 [`StopAdvice`]: No node should be stopped: is_whole, short, moving, reasons, outage.
pub(super) async fn ok_to_stop(
    State(node): State<Node>,
    Parameters(stop): Parameters<Stop>,
) -> (StatusCode, Json<StopAdvice>) {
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

/// Whether this node is ready for clients: it serves, and has caught up since its start.
///
/// # Operation
/// - Tag: Health
/// - Query `whole`: Also require that every partition of the cluster has all its copies. For rolling restarts, not for
///   load balancers. `{ type = "boolean", default = false }`
/// - 200: The node is ready. If its disk is full, the body says that it is ready for reads only: it forwards writes to
///   replicas with free space.
/// - 503: The node is not ready; the body gives the reason.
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

/// Counters in the text format of Prometheus.
///
/// # Operation
/// - Tag: Health
/// - 200: The counters.
pub(super) async fn metrics(State(node): State<Node>) -> impl IntoResponse {
    ([("content-type", "application/openmetrics-text; version=1.0.0; charset=utf-8")], node.metrics())
}
