//! The HTTP routes with which operators look into a cluster. This file has the state of a key on each replica, and the conflict journal.

mod events;
mod inspect;
mod redis_ports;
mod timeline;

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Json;
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};
use slipring_http::{BytesField, Failure, JsonBody, KeyPath, Parameters, Routes, bucket_of, erased, grpc};
use slipring_model::{BucketName, NodeId};
use slipring_node::{Conflict, Explanation, Node, Winner};

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
const OPENAPI: &str = include_str!("diagnosis/openapi.json");
const LIMIT_DEFAULT: usize = 100;

/// Also starts to record the timeline of the node.
pub(crate) fn routes(node: &Node) -> Routes {
    timeline::start(node);
    let http = Router::new()
        .route("/v1/cluster/clients", get(erased(redis_ports::clients)))
        .route("/v1/cluster/events", get(erased(timeline::events)))
        .route("/v1/cluster/slow-log", get(erased(redis_ports::slow_log)))
        .route("/v1/cluster/timeline", get(erased(timeline::samples)))
        .route("/v1/conflicts", get(erased(list)))
        .route("/v1/conflicts/{id}", get(erased(show)))
        .route("/v1/conflicts/{id}/restore", post(erased(restore)))
        .route("/v1/explain/{bucket}/{*key}", get(erased(explain)))
        .route("/v1/inspect/{bucket}", post(erased(inspect::run)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

#[derive(Deserialize)]
struct Selection {
    bucket: Option<String>,
    key: Option<String>,
    cursor: Option<String>,
    limit: Option<usize>,
}

#[derive(Serialize)]
struct ConflictPage {
    conflicts: Vec<ConflictReply>,
    cursor: Option<String>,
    /// The nodes that did not answer.
    silent_nodes: Vec<NodeId>,
}

#[derive(Serialize)]
struct ConflictReply {
    bucket: Option<BucketName>,
    /// The length of the whole value.
    bytes: u64,
    expires_at: Option<u64>,
    id: String,
    /// Whether `value` is truncated.
    is_cut: bool,
    #[serde(flatten)]
    key: BytesField,
    lost_to: Winner,
    #[serde(flatten)]
    member: Option<BytesField>,
    #[serde(flatten)]
    subkey: Option<BytesField>,
    #[serde(flatten)]
    value: BytesField,
    winner_written_ms: u64,
    written_ms: u64,
}

/// The place of a key, and its copy on each replica.
///
/// # Operation
/// - 200: bucket, is_global, position, slot, partition, shard, epoch, agree and replicas.
/// - 404: No such bucket.
///
/// # Parameters of all methods
/// - Path `bucket`: `{ example = "default" }`
/// - Path `key`: The key; any byte may be a %-escape. `{ maxLength = 4096, example = "greeting" }`
/// - Query `key_encoding`: The encoding of the key in the path. `{ enum = ["text", "base64"], default = "text" }`
async fn explain(State(node): State<Node>, path: KeyPath) -> Result<Json<Explanation>, Failure> {
    Ok(Json(node.explain(bucket_of(&node, &path.bucket)?, &path.key).await?))
}

/// The values that lost against a concurrent write, the latest first.
///
/// # Operation
/// - Query `bucket`: Only those of this bucket.
/// - Query `key`: Only those of this key.
/// - Query `cursor`: The cursor of the page before.
/// - Query `limit`: The most conflicts in the page. `{ type = "integer", minimum = 1, maximum = 1000, default = 100 }`
/// - 200: conflicts, each with at most 256 bytes of its value; cursor, which is null after the last page; and
///   silent_nodes.
/// - 404: No such bucket.
async fn list(
    State(node): State<Node>,
    Parameters(selection): Parameters<Selection>,
) -> Result<Json<ConflictPage>, Failure> {
    let bucket = selection.bucket.map(|name| bucket_of(&node, &name)).transpose()?;
    let place = |cursor: String| {
        let place = cursor.split_once('-').and_then(|(time, id)| time.parse().ok().zip(id_of(id).ok()));
        place.ok_or_else(|| Failure::invalid("cursor must be that of the page before"))
    };
    let (from, key) = (selection.cursor.map(place).transpose()?, selection.key.as_deref().map(str::as_bytes));
    let page = node.conflicts((bucket, key), from, selection.limit.unwrap_or(LIMIT_DEFAULT)).await?;
    let conflicts = page.conflicts.iter().map(|conflict| described(&node, conflict)).collect();
    let cursor = page.next.map(|(time, id)| format!("{time}-{id:016x}"));
    Ok(Json(ConflictPage { conflicts, cursor, silent_nodes: page.silent }))
}

/// One conflict, with its whole value.
///
/// # Operation
/// - 200: id, bucket, key, member or subkey if it has one, value, bytes, is_cut, written_ms, expires_at, lost_to
///   (value, deletion or restore) and winner_written_ms. Bytes that are no text are in a field that ends with _base64.
/// - 404: No node has it.
///
/// # Parameters of all methods
/// - Path `id`: The id, as the list shows it. `{ pattern = "^[0-9a-f]{16}$", example = "00c0ffee00c0ffee" }`
async fn show(State(node): State<Node>, Path(id): Path<String>) -> Result<Json<ConflictReply>, Failure> {
    found(&node, node.conflict(id_of(&id)?).await?)
}

/// Writes the value of a conflict again; the value that it replaces goes to the journal.
///
/// # Operation
/// - 200: The conflict.
/// - 404: No node has it.
/// - 409: The value has expired, or the key has another type now.
///
/// # Parameters of all methods
/// - As for [`show`]
async fn restore(
    State(node): State<Node>,
    Path(id): Path<String>,
    _: JsonBody,
) -> Result<Json<ConflictReply>, Failure> {
    found(&node, node.restore_conflict(id_of(&id)?).await?)
}

fn id_of(text: &str) -> Result<u64, Failure> {
    let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16 && !text.starts_with('+'));
    id.ok_or_else(|| Failure::invalid("the id of a conflict has 16 hexadecimal digits, as the list shows it"))
}

fn found(node: &Node, conflict: Option<Conflict>) -> Result<Json<ConflictReply>, Failure> {
    let message = "there is no such conflict; the journal keeps a value for seven days, or until newer ones need its room";
    conflict.map(|conflict| Json(described(node, &conflict))).ok_or_else(|| Failure::not_found(message))
}

fn described(node: &Node, conflict: &Conflict) -> ConflictReply {
    let layout = node.layout();
    let entry = layout.buckets().get(&conflict.bucket);
    let is_kv = entry.is_some_and(|entry| entry.policy.service == "kv");
    let subkey = conflict.subkey.as_deref();
    let shown =
        subkey.filter(|_| is_kv).and_then(|subkey| slipring_types::shown_member(subkey, &conflict.value));
    ConflictReply {
        bucket: entry.map(|entry| entry.name.clone()),
        bytes: conflict.length,
        expires_at: conflict.expires_at,
        id: format!("{:016x}", conflict.id),
        is_cut: conflict.length > conflict.value.len() as u64,
        key: BytesField::new("key", &conflict.key),
        lost_to: conflict.winner,
        member: shown.as_ref().map(|(member, _)| BytesField::new("member", member)),
        subkey: subkey.filter(|_| shown.is_none()).map(|subkey| BytesField::new("subkey", subkey)),
        value: match &shown {
            Some((_, value)) => BytesField::new("value", value),
            None => BytesField::new("value", &conflict.value),
        },
        winner_written_ms: conflict.winner_ms,
        written_ms: conflict.written_ms,
    }
}
