//! The HTTP route of locks.

use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::post;
use serde::{Deserialize, Serialize};
use slipring_coordination::lock::{Locks, TTL_MS_DEFAULT};
use slipring_http::{Failure, JsonBody, KeyPath, MayWait, Parameters, erased};
use slipring_input::field;
use slipring_node::Node;

use super::handle::Lock;
use crate::body;
use crate::target::http_bucket;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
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
    /// The length of the lease. `{ minimum = 1, maximum = 86_400_000, default = 15_000 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    ttl_ms: Option<u64>,
    /// The longest time to wait for the lock. `{ minimum = 0, maximum = 300_000, default = 0 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    wait_ms: Option<u64>,
    /// A description of the holder, for people. `{ maxLength = 256 }`
    holder: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Renewal {
    /// The token of the lease. `{ minimum = 1 }`
    token: u64,
    /// The length of the lease. `{ minimum = 1, maximum = 86_400_000, default = 15_000 }`
    #[serde(default, deserialize_with = "field::milliseconds")]
    ttl_ms: Option<u64>,
}

#[derive(Serialize)]
struct Lease {
    /// The fencing token.
    token: u64,
    ttl_ms: u64,
}

#[derive(Serialize)]
struct LockState {
    held: bool,
    #[serde(flatten)]
    holding: Option<Holder>,
}

#[derive(Serialize)]
struct Holder {
    holder: String,
    left_ms: Option<u64>,
    token: Option<u64>,
}

/// Acquires a lock.
///
/// # Operation
/// - Optional body [`Acquisition`]
/// - 200 [`Lease`]: token and ttl_ms. The token is greater than those of all earlier holders.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 409: Another client has the lock.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
///
/// # Parameters of all methods
/// - Path `key`: The name of the lock: 1 to 4096 bytes, which may include slashes; any byte may be a %-escape.
///   `{ maxLength = 4096 }`
/// - Query `key_encoding`: The encoding of the key in the path. `{ enum = ["text", "base64"], default = "text" }`
/// - Query `bucket`: A strong bucket. The first request creates locks. `{ default = "locks" }`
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

/// Renews a lease.
///
/// # Operation
/// - Body [`Renewal`]
/// - 200: token and ttl_ms. The lease ends ttl_ms from now.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 409: The lease has ended: stop the work, and acquire the lock again.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
async fn renew(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<Query>,
    body: JsonBody,
) -> Result<Json<Lease>, Failure> {
    let lock = open(&node, path, &query).await?;
    let Renewal { token, ttl_ms } = body::read(&body, r#"{"token": 7, "ttl_ms": 15000}"#)?;
    let ttl_ms = ttl_ms.unwrap_or(TTL_MS_DEFAULT);
    lock.renew(token, Duration::from_millis(ttl_ms)).await?;
    Ok(lease(token, ttl_ms))
}

/// Releases a lock.
///
/// # Operation
/// - Required query `token`: The token of the lease. `{ type = "integer" }`
/// - 204: The lock is free.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 409: The lease has ended: stop the work, and acquire the lock again.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
/// - 504: The change may have happened.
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

/// Returns the holder of a lock.
///
/// # Operation
/// - 200: held, and if it is true: token, holder and left_ms. token is null if the key has another value, and left_ms
///   if that value does not expire.
/// - 400: The request is invalid, or the bucket is not strong.
/// - 404: No such bucket.
/// - 503: The shard has no leader, or the node stops; nothing was changed.
async fn inspect(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<Query>,
) -> Result<Json<LockState>, Failure> {
    Ok(Json(match open(&node, path, &query).await?.inspect().await? {
        Some(held) => LockState {
            held: true,
            holding: Some(Holder { holder: held.holder, left_ms: held.left_ms, token: held.token }),
        },
        None => LockState { held: false, holding: None },
    }))
}

async fn open(node: &Node, path: KeyPath, query: &Query) -> Result<Lock, Failure> {
    Ok(super::lock_at(node, http_bucket::<Locks>(node, query.bucket.as_deref()).await?, path.key))
}

fn lease(token: u64, ttl_ms: u64) -> Json<Lease> {
    Json(Lease { token, ttl_ms })
}
