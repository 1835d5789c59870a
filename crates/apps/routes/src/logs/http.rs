//! The HTTP routes of audit logs. `checkpoint` and `tile` are those of c2sp.org/tlog-tiles, and proofs are plain text.

use std::ops::Range;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post};
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use slipring_http::{Failure, JsonBody, KeyPath, Parameters, RawBody, base64, erased};
use slipring_logs::tlog::{Tile, bundle};
use slipring_logs::{HistoryEntry, HistoryPage, Log, LogStatus, Logs};
use slipring_model::{Error, ErrorKind};
use slipring_node::Node;

use super::{NO_ENTRY, NO_LOG, NOT_WITNESSED};
use crate::replies::Done;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");
const BYTES: &str = "application/octet-stream";
/// A tile may need a login, and a restore may change it. So only its client keeps it, and not for good.
const TILE_CACHING: &str = "private, max-age=86400, immutable";

pub(super) fn router() -> Router<Node> {
    Router::new()
        .route("/v1/history/{bucket}/{*key}", get(erased(history)))
        .route("/v1/logs", get(erased(list)))
        .route("/v1/logs/{log}", get(erased(status)))
        .route("/v1/logs/{log}/checkpoint", get(erased(checkpoint)))
        .route("/v1/logs/{log}/consistency/{size}", get(erased(consistency)))
        .route("/v1/logs/{log}/disable", post(erased(disable)))
        .route("/v1/logs/{log}/enable", post(erased(enable)))
        .route("/v1/logs/{log}/entries", post(erased(append)))
        .route("/v1/logs/{log}/entries/{index}", get(erased(entry)))
        .route("/v1/logs/{log}/proof/{index}", get(erased(proof)))
        .route("/v1/logs/{log}/tile/{*key}", get(erased(tile)))
}

#[derive(Deserialize)]
struct Choice {
    #[serde(default)]
    witnessed: bool,
}

#[derive(Deserialize)]
struct Enabling {
    #[serde(default)]
    values: bool,
}

#[derive(Deserialize)]
struct HistoryQuery {
    #[serde(default)]
    from: u64,
}

#[derive(Serialize)]
struct History {
    entries: Vec<ProvedEntry>,
    is_behind: bool,
    log_key: String,
    next: u64,
    size: u64,
    slot: u16,
}

#[derive(Serialize)]
struct ProvedEntry {
    entry: String,
    index: u64,
    proof: Option<String>,
}

#[derive(Serialize)]
struct LogList {
    logs: Vec<LogSize>,
    witness_key: Option<String>,
}

#[derive(Serialize)]
struct LogSize {
    name: String,
    size: u64,
}

#[derive(Serialize)]
struct LogReply {
    checkpoint: String,
    key: String,
    origin: String,
    renewals: u32,
    root: String,
    size: u64,
    witness_keys: Vec<String>,
    witnessed: Option<String>,
}

#[derive(Serialize)]
struct Appended {
    index: u64,
    proof: String,
    size: u64,
}

/// Lists the audit logs.
///
/// # Operation
/// - 200: logs, each with name and size, and witness_key: the key with which this cluster signs for others.
/// - 503: The bucket of the logs does not answer.
async fn list(State(node): State<Node>) -> Result<Json<LogList>, Failure> {
    let (logs, witness) = Logs::of(&node)?.list().await?;
    let logs = logs.into_iter().map(|(name, size)| LogSize { name, size }).collect();
    Ok(Json(LogList { logs, witness_key: witness.map(|key| key.to_string()) }))
}

/// The state of an audit log.
///
/// # Operation
/// - 200: origin, size, root, checkpoint, key, renewals, witnessed and witness_keys.
/// - 404: There is no such log.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - Path `log`: The name of the log: letters, digits, '.', '_' and '-'. Only the cluster writes those that begin with
///   '_'. `{ maxLength = 100 }`
async fn status(State(node): State<Node>, Path(name): Path<String>) -> Result<Json<LogReply>, Failure> {
    let LogStatus { checkpoint, key, renewals, witnessed, witness_keys, .. } =
        status_of(&node, &name).await?;
    let tree = checkpoint.claimed();
    Ok(Json(LogReply {
        origin: tree.origin.clone(),
        size: tree.size,
        root: base64::encode(&tree.root),
        checkpoint: checkpoint.to_string(),
        key: key.to_string(),
        renewals,
        witnessed: witnessed.map(|witnessed| witnessed.to_string()),
        witness_keys: witness_keys.iter().map(ToString::to_string).collect(),
    }))
}

/// The signed checkpoint, in the format of c2sp.org/tlog-checkpoint.
///
/// # Operation
/// - Query `witnessed`: Use the latest checkpoint that other clusters of the federation have signed.
///   `{ type = "boolean", default = false }`
/// - 200: A signed note.
/// - 404: There is no such log, or no witness has signed yet.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - As for [`status`]
async fn checkpoint(
    State(node): State<Node>,
    Path(name): Path<String>,
    Parameters(choice): Parameters<Choice>,
) -> Result<Response, Failure> {
    let status = status_of(&node, &name).await?;
    text(if choice.witnessed { status.witnessed } else { Some(status.checkpoint) }, NOT_WITNESSED)
}

/// Appends an entry. The first one creates the log.
///
/// # Operation
/// - Body `application/octet-stream`: The entry. `{ type = "string", maxLength = 65_535 }`
/// - 201 [`Appended`]: index, size, and proof in the format of c2sp.org/tlog-proof.
/// - 413: The entry has more than 65,535 bytes.
/// - 503: The log does not have the entry.
/// - 504: The log may have the entry.
///
/// # Parameters of all methods
/// - As for [`status`]
async fn append(
    State(node): State<Node>,
    Path(name): Path<String>,
    RawBody(entry): RawBody,
) -> Result<Response, Failure> {
    let proof = log(&node, &name)?.append(&entry).await.map_err(|error| {
        match entry.len() > bundle::ENTRY_BYTES_MAX {
            true if error.kind == ErrorKind::Invalid => {
                Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", error.message)
            }
            _ => error.into(),
        }
    })?;
    let size = proof.checkpoint.claimed().size;
    Ok((StatusCode::CREATED, Json(Appended { index: proof.index, size, proof: proof.to_string() }))
        .into_response())
}

/// One entry.
///
/// # Operation
/// - 200: The bytes of the entry.
/// - 404: There is no such log, or it is too short.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - As for [`status`]
/// - Path `index`: The index of the entry. The first has index 0. `{ type = "integer", minimum = 0 }`
async fn entry(
    State(node): State<Node>,
    Path((name, index)): Path<(String, String)>,
) -> Result<Response, Failure> {
    let entry = log(&node, &name)?.get(number(&index)?).await?.ok_or_else(|| Failure::not_found(NO_ENTRY))?;
    Ok(([(CONTENT_TYPE, BYTES)], entry).into_response())
}

/// Proves that the log has an entry.
///
/// # Operation
/// - Query `witnessed`: Use the latest checkpoint that other clusters of the federation have signed.
///   `{ type = "boolean", default = false }`
/// - 200: The proof, in the format of c2sp.org/tlog-proof.
/// - 404: There is no such log, or it is too short.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - As for [`entry`]
async fn proof(
    State(node): State<Node>,
    Path((name, index)): Path<(String, String)>,
    Parameters(choice): Parameters<Choice>,
) -> Result<Response, Failure> {
    let (log, index) = (log(&node, &name)?, number(&index)?);
    match choice.witnessed {
        true => text(log.prove_witnessed(index).await?, NOT_WITNESSED),
        false => text(log.prove(index).await?, NO_ENTRY),
    }
}

/// Proves that the log has only grown since an earlier size.
///
/// # Operation
/// - 200: The earlier size, the hashes and the present checkpoint, as text.
/// - 404: There is no such log, or it is too short.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - As for [`status`]
/// - Path `size`: The size of an earlier checkpoint. `{ type = "integer", minimum = 0 }`
async fn consistency(
    State(node): State<Node>,
    Path((name, size)): Path<(String, String)>,
) -> Result<Response, Failure> {
    text(log(&node, &name)?.prove_consistency(number(&size)?).await?, NO_ENTRY)
}

/// Creates a log. For _cluster and _bucket.NAME, the cluster then writes its changes there.
///
/// # Operation
/// - Query `values`: The log of a bucket also gets the values. `{ type = "boolean", default = false }`
/// - 200: The log exists.
/// - 400: The bucket does not exist, or is not strong.
/// - 409: Another request came first: repeat this one.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - As for [`status`]
async fn enable(
    State(node): State<Node>,
    Path(name): Path<String>,
    Parameters(enabling): Parameters<Enabling>,
    _: JsonBody,
) -> Result<Json<Done>, Failure> {
    let log = log(&node, &name)?;
    match enabling.values {
        true => log.enable_with_values().await?,
        false => log.enable().await?,
    }
    Ok(Json(Done { ok: true }))
}

/// The entries of one key in the audit log of its bucket, with their proofs.
///
/// # Operation
/// - Query `from`: The first index to search. `{ type = "integer", minimum = 0, default = 0 }`
/// - Query `key_encoding`: The encoding of the key. `{ enum = ["text", "base64"], default = "text" }`
/// - 200: entries, each with index, entry and proof. Ask again from next while that is below size. is_behind is true
///   if the log may lack the latest changes. slot is where the bucket stores the key.
/// - 400: The bucket is not strong.
/// - 404: The bucket has no log.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - Path `bucket`: The name of the bucket.
/// - Path `key`: The key.
async fn history(
    State(node): State<Node>,
    KeyPath { bucket, key, .. }: KeyPath,
    Parameters(query): Parameters<HistoryQuery>,
) -> Result<Json<History>, Failure> {
    const NO_HISTORY: &str =
        "no bucket with this name has a log; `slipring log enable --bucket NAME --values` begins one";
    let page = Logs::of(&node)?.history(&bucket, &key, query.from).await?;
    let HistoryPage { entries, next, size, key, is_behind, slot } =
        page.ok_or_else(|| Failure::not_found(NO_HISTORY))?;
    let entries = entries.into_iter().map(|HistoryEntry { index, entry, proof }| ProvedEntry {
        entry: String::from_utf8_lossy(&entry).into_owned(),
        index,
        proof: proof.map(|proof| proof.to_string()),
    });
    Ok(Json(History { entries: entries.collect(), is_behind, log_key: key.to_string(), next, size, slot }))
}

/// Ends the log _bucket.NAME. Its entries stay.
///
/// # Operation
/// - 200: The log ends after all earlier changes of the bucket.
/// - 400: The log has another name.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - As for [`status`]
async fn disable(
    State(node): State<Node>,
    Path(name): Path<String>,
    _: JsonBody,
) -> Result<Json<Done>, Failure> {
    log(&node, &name)?.disable().await?;
    Ok(Json(Done { ok: true }))
}

/// A tile of hashes or a bundle of entries, in the format of c2sp.org/tlog-tiles.
///
/// # Operation
/// - 200: The bytes of the tile.
/// - 404: There is no such log or tile.
/// - 503: The bucket of the logs does not answer.
///
/// # Parameters of all methods
/// - As for [`status`]
/// - Path `key`: The path of the tile, such as 0/x001/234, 1/000.p/17 or entries/005.
async fn tile(
    State(node): State<Node>,
    Path((name, path)): Path<(String, String)>,
) -> Result<Response, Failure> {
    let log = log(&node, &name)?;
    // This also checks the caller, before the path tells anything.
    let size = log.size().await?;
    let tile = path.parse::<Tile>().map_err(|reason| Failure::not_found(reason.to_string()))?;
    let missing =
        || Failure::not_found("the log does not exist, or has no such tile yet; its checkpoint has its size");
    let range = tile.within(size).ok_or_else(missing)?;
    let body = match tile.level {
        Some(_) => Body::from(Logs::of(&node)?.tile(&name, tile).await?.ok_or_else(missing)?),
        None => bundle_body(log, range).await?,
    };
    Ok(([(CONTENT_TYPE, BYTES), (CACHE_CONTROL, TILE_CACHING)], body).into_response())
}

/// A bundle may have 16 MiB, so a large one is read while it is sent.
async fn bundle_body(log: Log, range: Range<u64>) -> Result<Body, Error> {
    let (first, rest) = next_part(&log, range).await?;
    if rest.is_empty() {
        return Ok(first.into());
    }
    let parts = stream::try_unfold(rest, move |rest| {
        let log = log.clone();
        async move { if rest.is_empty() { Ok(None) } else { next_part(&log, rest).await.map(Some) } }
    });
    Ok(Body::from_stream(stream::iter([Ok(first)]).chain(parts)))
}

async fn next_part(log: &Log, range: Range<u64>) -> Result<(Vec<u8>, Range<u64>), Error> {
    let (entries, mut part) =
        (log.entries(range.start, (range.end - range.start) as usize).await?, Vec::new());
    match !entries.is_empty() && entries.iter().all(|entry| bundle::push(&mut part, entry).is_ok()) {
        true => Ok((part, range.start + entries.len() as u64..range.end)),
        false => {
            Err(Error::unavailable("the log was replaced during the request; read its checkpoint again"))
        }
    }
}

async fn status_of(node: &Node, name: &str) -> Result<LogStatus, Failure> {
    log(node, name)?.status().await?.ok_or_else(|| Failure::not_found(NO_LOG))
}

fn log(node: &Node, name: &str) -> Result<Log, Error> {
    Ok(Logs::of(node)?.log(name))
}

fn number(text: &str) -> Result<u64, Failure> {
    text.parse().map_err(|_| Failure::invalid("an index or a size is a whole number from 0 on"))
}

fn text(found: Option<impl ToString>, absent: &str) -> Result<Response, Failure> {
    let text = found.ok_or_else(|| Failure::not_found(absent))?.to_string();
    Ok(([(CONTENT_TYPE, "text/plain; charset=utf-8"), (CACHE_CONTROL, "no-store")], text).into_response())
}
