//! The HTTP routes with which operators look at copies: the state of a key on each replica, and the conflict journal.

use axum::Router;
use axum::extract::{Path, State};
use axum::response::Json;
use axum::routing::{get, post};
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_http::{Failure, JsonBody, KeyPath, Parameters, Routes, bucket_of, bytes_field, erased, grpc};
use slipring_node::{Conflict, Explanation, Node};

/// The description of the routes, in OpenAPI 3.1.
const OPENAPI: &str = include_str!("diagnosis/openapi.json");
const LIMIT_DEFAULT: usize = 100;

pub(crate) fn routes() -> Routes {
    let http = Router::new()
        .route("/v1/conflicts", get(erased(list)))
        .route("/v1/conflicts/{id}", get(erased(show)))
        .route("/v1/conflicts/{id}/restore", post(erased(restore)))
        .route("/v1/explain/{bucket}/{*key}", get(erased(explain)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

#[derive(Deserialize)]
struct Selection {
    bucket: Option<String>,
    key: Option<String>,
    cursor: Option<String>,
    limit: Option<usize>,
}

async fn explain(State(node): State<Node>, path: KeyPath) -> Result<Json<Explanation>, Failure> {
    Ok(Json(node.explain(bucket_of(&node, &path.bucket)?, &path.key).await?))
}

async fn list(
    State(node): State<Node>,
    Parameters(selection): Parameters<Selection>,
) -> Result<Json<Value>, Failure> {
    let bucket = selection.bucket.map(|name| bucket_of(&node, &name)).transpose()?;
    let place = |cursor: String| {
        let place = cursor.split_once('-').and_then(|(time, id)| time.parse().ok().zip(id_of(id).ok()));
        place.ok_or_else(|| Failure::invalid("cursor must be that of the page before"))
    };
    let (from, key) = (selection.cursor.map(place).transpose()?, selection.key.as_deref().map(str::as_bytes));
    let page = node.conflicts((bucket, key), from, selection.limit.unwrap_or(LIMIT_DEFAULT)).await?;
    let conflicts: Vec<Value> = page.conflicts.iter().map(|conflict| described(&node, conflict)).collect();
    let cursor = page.next.map(|(time, id)| format!("{time}-{id:016x}"));
    Ok(Json(json!({ "conflicts": conflicts, "cursor": cursor, "silent_nodes": page.silent })))
}

async fn show(State(node): State<Node>, Path(id): Path<String>) -> Result<Json<Value>, Failure> {
    found(&node, node.conflict(id_of(&id)?).await?)
}

async fn restore(
    State(node): State<Node>,
    Path(id): Path<String>,
    _: JsonBody,
) -> Result<Json<Value>, Failure> {
    found(&node, node.restore_conflict(id_of(&id)?).await?)
}

fn id_of(text: &str) -> Result<u64, Failure> {
    let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16 && !text.starts_with('+'));
    id.ok_or_else(|| Failure::invalid("the id of a conflict has 16 hexadecimal digits, as the list shows it"))
}

fn found(node: &Node, conflict: Option<Conflict>) -> Result<Json<Value>, Failure> {
    let message = "there is no such conflict; the journal keeps a value for seven days, or until newer ones need its room";
    conflict.map(|conflict| Json(described(node, &conflict))).ok_or_else(|| Failure::not_found(message))
}

fn described(node: &Node, conflict: &Conflict) -> Value {
    let layout = node.layout();
    let entry = layout.buckets().get(&conflict.bucket);
    let mut fields = serde_json::Map::from_iter([bytes_field("key", &conflict.key)]);
    let is_kv = entry.is_some_and(|entry| entry.policy.service == "kv");
    let subkey = conflict.subkey.as_deref();
    match subkey.filter(|_| is_kv).and_then(|subkey| slipring_types::shown_member(subkey, &conflict.value)) {
        Some((member, value)) => {
            fields.extend([bytes_field("member", &member), bytes_field("value", &value)])
        }
        None => fields.extend(
            subkey
                .map(|subkey| bytes_field("subkey", subkey))
                .into_iter()
                .chain([bytes_field("value", &conflict.value)]),
        ),
    }
    let others = [
        ("id", json!(format!("{:016x}", conflict.id))),
        ("bucket", json!(entry.map(|entry| &entry.name))),
        ("bytes", json!(conflict.length)),
        ("is_cut", json!(conflict.length > conflict.value.len() as u64)),
        ("written_ms", json!(conflict.written_ms)),
        ("expires_at", json!(conflict.expires_at)),
        ("lost_to", json!(conflict.winner)),
        ("winner_written_ms", json!(conflict.winner_ms)),
    ];
    fields.extend(others.map(|(name, value)| (name.to_owned(), value)));
    fields.into()
}
