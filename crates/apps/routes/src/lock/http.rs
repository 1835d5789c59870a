//! The HTTP route of locks.

use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::post;
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_http::{Failure, JsonBody, KeyPath, MayWait, Parameters, erased};
use slipring_input::field;
use slipring_lock::{Locks, TTL_MS_DEFAULT};
use slipring_node::Node;

use super::handle::Lock;
use crate::body;
use crate::target::http_bucket;

/// The description of the routes, in OpenAPI 3.1.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");

pub(super) fn router() -> Router<Node> {
    Router::new().route(
        "/v1/locks/{*key}",
        post(erased(acquire)).put(erased(renew)).delete(erased(release)).get(erased(inspect)),
    )
}

/// The query parameters. The port allows `token` only for a release.
#[derive(Deserialize)]
struct Query {
    bucket: Option<String>,
    token: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acquisition {
    #[serde(default, deserialize_with = "field::milliseconds")]
    ttl_ms: Option<u64>,
    #[serde(default, deserialize_with = "field::milliseconds")]
    wait_ms: Option<u64>,
    holder: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Renewal {
    token: u64,
    #[serde(default, deserialize_with = "field::milliseconds")]
    ttl_ms: Option<u64>,
}

async fn acquire(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<Query>,
    body: JsonBody,
) -> Result<Response, Failure> {
    let lock = open(&node, path, &query).await?;
    let Acquisition { ttl_ms, wait_ms, holder } = body::read(&body, r#"{"ttl_ms": 15000, "wait_ms": 1000}"#)?;
    let (ttl_ms, wait) = (ttl_ms.unwrap_or(TTL_MS_DEFAULT), Duration::from_millis(wait_ms.unwrap_or(0)));
    let token = lock.holder(holder.unwrap_or_default()).acquire(Duration::from_millis(ttl_ms), wait).await;
    let answer = token.map(|token| lease(token, ttl_ms)).map_err(Failure::from);
    Ok((Extension(MayWait(!wait.is_zero())), answer).into_response())
}

async fn renew(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<Query>,
    body: JsonBody,
) -> Result<Json<Value>, Failure> {
    let lock = open(&node, path, &query).await?;
    let Renewal { token, ttl_ms } = body::read(&body, r#"{"token": 7, "ttl_ms": 15000}"#)?;
    let ttl_ms = ttl_ms.unwrap_or(TTL_MS_DEFAULT);
    lock.renew(token, Duration::from_millis(ttl_ms)).await?;
    Ok(lease(token, ttl_ms))
}

async fn release(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<Query>,
) -> Result<StatusCode, Failure> {
    let lock = open(&node, path, &query).await?;
    let missing =
        || Failure::invalid("a release needs the token of its lease: add ?token=NUMBER; nothing was changed");
    lock.release(query.token.ok_or_else(missing)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn inspect(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<Query>,
) -> Result<Json<Value>, Failure> {
    Ok(Json(match open(&node, path, &query).await?.inspect().await? {
        Some(held) => {
            json!({ "held": true, "token": held.token, "holder": held.holder, "left_ms": held.left_ms })
        }
        None => json!({ "held": false }),
    }))
}

async fn open(node: &Node, path: KeyPath, query: &Query) -> Result<Lock, Failure> {
    Ok(Lock::new(node, http_bucket::<Locks>(node, query.bucket.as_deref()).await?, path.key))
}

fn lease(token: u64, ttl_ms: u64) -> Json<Value> {
    Json(json!({ "token": token, "ttl_ms": ttl_ms }))
}
