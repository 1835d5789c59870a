//! The HTTP routes of unique names. `/store` and `/local` have raw values, and `/v1/names` describes them in JSON.

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use serde::{Deserialize, Serialize};
use slipring_federation::{
    LIST_NAMES_DEFAULT, Listed, Names, Owner, Put, Reading, VALUE_BYTES_MAX, federation_of,
};
use slipring_http::{BytesField, ErrorDetail, Failure, KeyEncoding, KeyPath, Parameters, base64, erased};
use slipring_model::{ClusterId, NodeId};
use slipring_node::Node;

use crate::replies::Empty;

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");

pub(super) fn router() -> Router<Node> {
    Router::new()
        .route("/local/proposed/{*key}", get(erased(proposed)))
        .route("/local/stored/{*key}", get(erased(stored)))
        .route("/store/{*key}", get(erased(read_raw)).put(erased(put_raw)))
        .route("/v1/names", get(erased(list)))
        .route("/v1/names/{*key}", get(erased(read)).put(erased(put)))
}

#[derive(Deserialize)]
struct ReadQuery {
    #[serde(default)]
    local: bool,
    #[serde(default)]
    inspect: bool,
}

#[derive(Deserialize)]
struct PutQuery {
    request_id: Option<String>,
}

#[derive(Deserialize)]
struct ListQuery {
    state: Option<String>,
    #[serde(default)]
    cursor: u64,
    limit: Option<usize>,
    #[serde(default)]
    key_encoding: KeyEncoding,
}

#[derive(Serialize)]
struct Won {
    outcome: &'static str,
}

/// The reply if another request has the name.
#[derive(Serialize)]
struct Taken {
    error: ErrorDetail,
    /// Only for `/store`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<PeerError>,
    outcome: &'static str,
    owner: OwnerReply,
}

#[derive(Serialize)]
struct PeerError {
    #[serde(rename = "clusterID")]
    cluster: ClusterId,
    error: &'static str,
    #[serde(rename = "peerId")]
    node: NodeId,
}

#[derive(Serialize)]
struct OwnerReply {
    at_ms: u64,
    cluster: ClusterId,
    node: NodeId,
    region: String,
    #[serde(flatten)]
    value: BytesField,
}

/// The owner of a name, or its state in this cluster.
#[derive(Serialize)]
#[serde(untagged)]
enum NameReply {
    Owner(Box<OwnerReply>),
    Inspected {
        former: Option<Box<OwnerReply>>,
        reserved: Option<Box<OwnerReply>>,
        stored: Option<Box<OwnerReply>>,
    },
}

#[derive(Serialize)]
struct NamePage {
    cursor: Option<u64>,
    names: Vec<String>,
}

/// Takes a unique name.
///
/// # Operation
/// - Query `request_id`: An id that no other request has, such as a UUID. Any cluster gives a repeated request the
///   outcome of the first. `{ maxLength = 256 }`
/// - Header `Idempotency-Key`: The same as request_id. `{ maxLength = 256 }`
/// - Body `application/octet-stream`: The value. `{ type = "string", maxLength = 65_536 }`
/// - 201 [`Won`]: The request has the name.
/// - 409 [`Taken`]: outcome is stored or reserved, and owner describes the other request.
/// - 413: The value has more than 64 KiB.
/// - 503: No majority of the clusters answers; this attempt has not taken the name.
/// - 504: The request may still get the name: repeat it with its id.
async fn put(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<PutQuery>,
    headers: HeaderMap,
    value: Bytes,
) -> Result<Response, Failure> {
    Ok(match take(&node, path.key, (query, &headers), value).await? {
        None => (StatusCode::CREATED, Json(Won { outcome: "won" })).into_response(),
        Some((state, owner)) => refusal(state, &owner, Vec::new()),
    })
}

/// Takes a unique name.
///
/// # Operation
/// - Tag: Older routes
/// - Query `request_id`: An id that no other request has, such as a UUID. Any cluster gives a repeated request the
///   outcome of the first. `{ maxLength = 256 }`
/// - Header `Idempotency-Key`: The same as request_id. `{ maxLength = 256 }`
/// - Body `application/octet-stream`: The value. `{ type = "string", maxLength = 65_536 }`
/// - 200 [`Empty`]: The request has the name.
/// - 409 [`Taken`]: As for /v1/names, and errors: a list of peerId, clusterID and error.
/// - 413: The value has more than 64 KiB.
/// - 503: No majority of the clusters answers; this attempt has not taken the name.
/// - 504: The request may still get the name: repeat it with its id.
async fn put_raw(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<PutQuery>,
    headers: HeaderMap,
    value: Bytes,
) -> Result<Response, Failure> {
    let Some((state, owner)) = take(&node, path.key, (query, &headers), value).await? else {
        return Ok(Json(Empty {}).into_response());
    };
    // Clients of the original read this list.
    let error = if state == "stored" { "duplicate key" } else { "key already proposed" };
    let errors = vec![PeerError { cluster: owner.cluster, error, node: owner.node }];
    Ok(refusal(state, &owner, errors))
}

/// The owner of a unique name.
///
/// # Operation
/// - Query `local`: Ask only this cluster, which may not know a new name yet. `{ type = "boolean", default = false }`
/// - Query `inspect`: Return the state in this cluster instead: stored, reserved and former, each an owner or null.
///   `{ type = "boolean", default = false }`
/// - 200: value or value_base64, cluster, region, node and at_ms.
/// - 404: The name is free.
/// - 503: No majority of the clusters answers.
///
/// # Parameters of all methods
/// - As for [`proposed`]
async fn read(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<ReadQuery>,
) -> Result<Json<NameReply>, Failure> {
    if !query.inspect {
        return Ok(Json(NameReply::Owner(Box::new(described(&find(&node, path.key, query.local).await?)))));
    }
    let found = names(&node)?.inspect(path.key).await?;
    let [stored, reserved, former] = [found.stored, found.reserved, found.former]
        .map(|owner| owner.map(|owner| Box::new(described(&owner))));
    Ok(Json(NameReply::Inspected { stored, reserved, former }))
}

/// The value of a unique name.
///
/// # Operation
/// - Tag: Older routes
/// - Query `local`: Ask only this cluster, which may not know a new name yet. `{ type = "boolean", default = false }`
/// - 200: The value.
/// - 404: The name is free.
/// - 503: No majority of the clusters answers.
///
/// # Parameters of all methods
/// - As for [`proposed`]
async fn read_raw(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<ReadQuery>,
) -> Result<Response, Failure> {
    find(&node, path.key, query.local).await.map(raw)
}

/// The value of a name, if this cluster knows it.
///
/// # Operation
/// - Tag: Older routes
/// - 200: The value.
/// - 404: No known value.
///
/// # Parameters of all methods
/// - As for [`proposed`]
async fn stored(State(node): State<Node>, path: KeyPath) -> Result<Response, Failure> {
    find(&node, path.key, true).await.map(raw)
}

/// The value that has this cluster's vote, while it knows no decision.
///
/// # Operation
/// - Tag: Older routes
/// - 200: The value.
/// - 404: No open vote.
///
/// # Parameters of all methods
/// - Path `key`: The name: 1 to 4096 bytes, which may include slashes; any byte may be a %-escape.
///   `{ maxLength = 4096 }`
/// - Query `key_encoding`: The encoding of the name in the path. `{ enum = ["text", "base64"], default = "text" }`
async fn proposed(State(node): State<Node>, path: KeyPath) -> Result<Response, Failure> {
    let reserved = names(&node)?.inspect(path.key).await?.reserved;
    reserved.map(raw).ok_or_else(|| Failure::not_found("this cluster has no open vote for the name"))
}

/// Lists the unique names that this cluster knows.
///
/// # Operation
/// - Query `state`: lost: the cluster had given the name to another owner than the federation.
///   `{ enum = ["stored", "reserved", "lost"], default = "stored" }`
/// - Query `cursor`: The cursor of the last page. `{ type = "integer", default = 0 }`
/// - Query `limit`: The most names. `{ type = "integer", minimum = 1, maximum = 10_000, default = 1000 }`
/// - Query `key_encoding`: The encoding of the names. Text replaces bytes that are no UTF-8.
///   `{ enum = ["text", "base64"], default = "text" }`
/// - 200: names, and the cursor of the next page, which is null at the end. A page may be empty before that.
/// - 503: The bucket of names does not answer.
async fn list(
    State(node): State<Node>,
    Parameters(query): Parameters<ListQuery>,
) -> Result<Json<NamePage>, Failure> {
    let listed = match query.state.as_deref() {
        None | Some("stored") => Listed::Stored,
        Some("reserved") => Listed::Reserved,
        Some("lost") => Listed::Lost,
        Some(_) => return Err(Failure::invalid("state must be stored, reserved or lost")),
    };
    let listing = names(&node)?.list(listed, query.cursor, query.limit.unwrap_or(LIST_NAMES_DEFAULT)).await?;
    let shown = listing.names.iter().map(|name| match query.key_encoding {
        KeyEncoding::Text => String::from_utf8_lossy(name).into_owned(),
        KeyEncoding::Base64 => base64::encode(name),
    });
    Ok(Json(NamePage { names: shown.collect(), cursor: listing.cursor }))
}

/// Returns the state of the name and the other request, unless this one has won.
async fn take(
    node: &Node,
    name: Bytes,
    (query, headers): (PutQuery, &HeaderMap),
    value: Bytes,
) -> Result<Option<(&'static str, Owner)>, Failure> {
    let header = headers.get("idempotency-key").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let (names, is_large) = (names(node)?, value.len() > VALUE_BYTES_MAX);
    let put = match query.request_id.or(header) {
        Some(id) => names.put_as(&id, name, value),
        None => names.put(name, value),
    };
    match put.await {
        Ok(Put::Won) => Ok(None),
        Ok(Put::Stored(owner)) => Ok(Some(("stored", owner))),
        Ok(Put::Reserved(owner)) => Ok(Some(("reserved", owner))),
        Err(error) if is_large => Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", error.message)),
        Err(error) => Err(error.into()),
    }
}

async fn find(node: &Node, name: Bytes, is_local: bool) -> Result<Owner, Failure> {
    let (reading, absent) = match is_local {
        true => (Reading::Local, "this cluster knows no owner of the name"),
        false => (Reading::Verified, "the name is free"),
    };
    names(node)?.get(name, reading).await?.ok_or_else(|| Failure::not_found(absent))
}

fn names(node: &Node) -> Result<Names, Failure> {
    Ok(federation_of(node)?.names())
}

/// A taken name is an ordinary outcome, so the port does not count it as a refused request.
fn refusal(state: &'static str, owner: &Owner, errors: Vec<PeerError>) -> Response {
    let region = if owner.region.is_empty() { String::new() } else { format!(" ({})", owner.region) };
    let message = format!(
        "the name is {state} for a request to node {} of cluster {}{region}; nothing was changed",
        owner.node.short(),
        owner.cluster.short()
    );
    let error = ErrorDetail { kind: "conflict", message };
    let body = Taken { error, errors, outcome: state, owner: described(owner) };
    (StatusCode::CONFLICT, Json(body)).into_response()
}

fn described(owner: &Owner) -> OwnerReply {
    let Owner { value, cluster, region, node, at_ms, .. } = owner;
    OwnerReply {
        at_ms: *at_ms,
        cluster: *cluster,
        node: *node,
        region: region.clone(),
        value: BytesField::new("value", value),
    }
}

fn raw(owner: Owner) -> Response {
    ([(CONTENT_TYPE, "application/octet-stream")], owner.value).into_response()
}
