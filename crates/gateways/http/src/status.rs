//! Routes for the state of the node and its cluster.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json};
use serde::Deserialize;
use slipring_model::{Error, ErrorKind};
use slipring_node::accounts::{Right, check};
use slipring_node::{Internals, Node, dismiss_rival};

use super::failure::Failure;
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
///   spanning_share, the part of its recent commands that had keys in several shards; shard_bytes, if it has shards =
///   auto; is_splitting; needs_more_shards, if it has a large shard while nodes have none; and shards, each with shard,
///   leader, term, revision, bytes, commands_per_second and replicas. Each replica that answered has node,
///   is_voter, is_whole and lag, in log entries. own.load has the requests of a member's clients since its start:
///   rejected, unknown, and the histograms reads and writes, in which entry n counts durations of up to 2^n
///   microseconds that no earlier entry counts. Its at_ms is the time of the report on a steady clock of that member.
///   wanted_copies is the number of copies that a bucket asks for in a cluster of this size. waits has the obstacles
///   to moves and to the replacement of nodes, each with the command that ends it, or null. alerts has other matters for
///   an operator. move_progress has estimates while partitions move. reserved_stop is the node that may stop next.
///   `{ properties = { waits = { type = "array", items = { type = "object", properties = { reason.type = "string",
///   remedy.type = ["string", "null"] } } }, alerts = { type = "array", items.type = "string" },
///   reserved_stop.type = ["string", "null"], move_progress = { type = ["object", "null"], properties = {
///   bytes_left.type = ["integer", "null"], bytes_per_second.type = ["integer", "null"],
///   seconds_left.type = ["integer", "null"] } },
///   version.type = "string", nodes.items.properties.version.type = ["string", "null"],
///   buckets.items.properties.wanted_copies.type = "integer",
///   buckets.items.properties.shard_bytes.type = ["integer", "null"], buckets.items.properties.is_splitting.type = "boolean",
///   buckets.items.properties.needs_more_shards.type = "boolean",
///   buckets.items.properties.spanning_share.type = ["number", "null"],
///   buckets.items.properties.shards.items.properties.commands_per_second.type = "number",
///   wholeness.properties.outage = { type = "array", items.type = "string" } } }`
pub(super) async fn cluster(State(node): State<Node>) -> impl IntoResponse {
    Json(Internals::of(&node).status_json().await)
}

/// Ends the alert about another cluster, on all members.
///
/// # Operation
/// - Tag: Cluster
/// - Path `cluster`: The whole id of the other cluster, as the alert shows it.
/// - 204: The other cluster counts as unrelated.
/// - 409: The upgrade from 0.1.3 has not finished.
pub(super) async fn dismiss(
    State(node): State<Node>,
    Path(cluster): Path<String>,
) -> Result<StatusCode, Failure> {
    let message = "that is not the id of a cluster; copy the whole id from the alert in `slipring status`";
    let rival = cluster.parse().map_err(|_| Error::new(ErrorKind::Invalid, message))?;
    dismiss_rival(&node, rival).await?;
    Ok(StatusCode::NO_CONTENT)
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
