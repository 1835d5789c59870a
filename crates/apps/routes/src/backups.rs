//! The HTTP routes of backups: their state, their schedule, and the steps that `slipring backup` takes.

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_http::{Failure, JsonBody, Routes, erased, grpc, parse_json};
use slipring_model::limits;
use slipring_node::Node;
use slipring_node::accounts::{Right, check};
use slipring_ring::{BackupChange, BackupSchedule};

/// The description of the routes, in OpenAPI 3.1.
const OPENAPI: &str = include_str!("backups/openapi.json");
const EVERY_MS_MIN: u64 = 1_000;
const KEEP_DEFAULT: u32 = 2;

pub(crate) fn routes() -> Routes {
    let http = Router::new()
        .route("/v1/backups", get(erased(state)))
        .route("/v1/backups/restores", delete(erased(abandon)))
        .route("/v1/backups/schedule", put(erased(schedule)).delete(erased(end_schedule)))
        .route("/v1/backups/steps", post(erased(step)).layer(DefaultBodyLimit::max(limits::FRAME_BYTES_MAX)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSchedule {
    target: String,
    #[serde(default, deserialize_with = "slipring_input::field::milliseconds")]
    every_ms: Option<u64>,
    keep: Option<u32>,
    key_file: Option<String>,
}

async fn state(State(node): State<Node>) -> Result<Json<Value>, Failure> {
    check(Right::Observe, None, &[], &[])?;
    Ok(described(&node))
}

async fn schedule(State(node): State<Node>, JsonBody(body): JsonBody) -> Result<Json<Value>, Failure> {
    check(Right::Govern, None, &[], &[])?;
    let NewSchedule { target, every_ms, keep, key_file } =
        parse_json(&body).map_err(|error| Failure::invalid(format!("the schedule is invalid: {error}")))?;
    let target = target.trim_end_matches('/').to_owned();
    let (every_ms, keep) = (every_ms.unwrap_or(0), keep.unwrap_or(KEEP_DEFAULT));
    let problem = match () {
        () if !target.starts_with('/') && !target.starts_with("s3://") => {
            "target must be an absolute path, or s3://BUCKET/PREFIX"
        }
        () if key_file.as_ref().is_some_and(|file| !file.starts_with('/')) => {
            "key_file must be an absolute path"
        }
        () if every_ms < EVERY_MS_MIN => "every_ms must be at least one second",
        () if keep == 0 => "keep must be at least 1",
        () => {
            let schedule = BackupSchedule { target, every_ms, keep, key_file, since_ms: node.wall_ms() };
            return change(&node, BackupChange::Schedule(Some(schedule))).await;
        }
    };
    Err(Failure::invalid(problem))
}

async fn end_schedule(State(node): State<Node>) -> Result<Json<Value>, Failure> {
    change(&node, BackupChange::Schedule(None)).await
}

async fn abandon(State(node): State<Node>) -> Result<Json<Value>, Failure> {
    change(&node, BackupChange::End(node.layout().backups().restores.keys().copied().collect())).await
}

async fn step(State(node): State<Node>, headers: HeaderMap, question: Bytes) -> Result<Bytes, Failure> {
    if headers.contains_key(header::ORIGIN) {
        let message = "a web page may send only application/json, and a step is none; use `slipring backup`";
        return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", message));
    }
    Ok(node.backup_step(&question).await?)
}

async fn change(node: &Node, change: BackupChange) -> Result<Json<Value>, Failure> {
    node.change_backups(change).await?;
    Ok(described(node))
}

fn described(node: &Node) -> Json<Value> {
    let layout = node.layout();
    let backups = layout.backups();
    let restores = backups.restores.iter().map(|(bucket, restoring)| {
        let done = restoring.next.map_or(1.0, |next| next as f64 / u64::MAX as f64);
        let name = layout.buckets().get(bucket).map(|entry| &entry.name);
        json!({ "bucket": name, "backup": restoring.backup, "source": restoring.source, "at_ms": restoring.at_ms, "done": done })
    });
    let restores: Vec<Value> = restores.collect();
    Json(
        json!({ "now_ms": node.wall_ms(), "schedule": backups.schedule, "last": backups.last, "failure": backups.failure, "restores": restores }),
    )
}
