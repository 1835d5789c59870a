//! The HTTP routes of unique names. `/store` and `/local` have raw values, and `/v1/names` describes them in JSON.

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use slipring_federation::{
    Federation, LIST_NAMES_DEFAULT, Listed, Names, Owner, Put, Reading, VALUE_BYTES_MAX,
};
use slipring_http::{Failure, KeyEncoding, KeyPath, Parameters, base64, bytes_field, erased};
use slipring_node::Node;

/// The description of the routes, in OpenAPI 3.1.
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

async fn put(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<PutQuery>,
    headers: HeaderMap,
    value: Bytes,
) -> Result<Response, Failure> {
    Ok(match take(&node, path.key, (query, &headers), value).await? {
        None => (StatusCode::CREATED, Json(json!({ "outcome": "won" }))).into_response(),
        Some((state, owner)) => refusal(state, &owner, Map::new()),
    })
}

async fn put_raw(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<PutQuery>,
    headers: HeaderMap,
    value: Bytes,
) -> Result<Response, Failure> {
    let Some((state, owner)) = take(&node, path.key, (query, &headers), value).await? else {
        return Ok(Json(json!({})).into_response());
    };
    // Clients of the original read this list.
    let error = if state == "stored" { "duplicate key" } else { "key already proposed" };
    let errors = json!([{ "peerId": owner.node, "clusterID": owner.cluster, "error": error }]);
    Ok(refusal(state, &owner, Map::from_iter([("errors".to_owned(), errors)])))
}

async fn read(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<ReadQuery>,
) -> Result<Json<Value>, Failure> {
    if !query.inspect {
        return Ok(Json(described(&find(&node, path.key, query.local).await?)));
    }
    let found = names(&node)?.inspect(path.key).await?;
    let [stored, reserved, former] =
        [found.stored, found.reserved, found.former].map(|owner| owner.map(|owner| described(&owner)));
    Ok(Json(json!({ "stored": stored, "reserved": reserved, "former": former })))
}

async fn read_raw(
    State(node): State<Node>,
    path: KeyPath,
    Parameters(query): Parameters<ReadQuery>,
) -> Result<Response, Failure> {
    find(&node, path.key, query.local).await.map(raw)
}

async fn stored(State(node): State<Node>, path: KeyPath) -> Result<Response, Failure> {
    find(&node, path.key, true).await.map(raw)
}

async fn proposed(State(node): State<Node>, path: KeyPath) -> Result<Response, Failure> {
    let reserved = names(&node)?.inspect(path.key).await?.reserved;
    reserved.map(raw).ok_or_else(|| Failure::not_found("this cluster has no open vote for the name"))
}

async fn list(
    State(node): State<Node>,
    Parameters(query): Parameters<ListQuery>,
) -> Result<Json<Value>, Failure> {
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
    Ok(Json(json!({ "names": shown.collect::<Vec<_>>(), "cursor": listing.cursor })))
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
    Ok(Federation::of(node)?.names())
}

/// A taken name is an ordinary outcome, so the port does not count it as a refused request.
fn refusal(state: &str, owner: &Owner, mut body: Map<String, Value>) -> Response {
    let region = if owner.region.is_empty() { String::new() } else { format!(" ({})", owner.region) };
    let message = format!(
        "the name is {state} for a request to node {} of cluster {}{region}; nothing was changed",
        owner.node.short(),
        owner.cluster.short()
    );
    body.insert("error".to_owned(), json!({ "kind": "conflict", "message": message }));
    body.extend([("outcome".to_owned(), state.into()), ("owner".to_owned(), described(owner))]);
    (StatusCode::CONFLICT, Json(body)).into_response()
}

fn described(owner: &Owner) -> Value {
    let Owner { value, cluster, region, node, at_ms, .. } = owner;
    let (name, value) = bytes_field("value", value);
    json!({ name: value, "cluster": cluster, "region": region, "node": node, "at_ms": at_ms })
}

fn raw(owner: Owner) -> Response {
    ([(CONTENT_TYPE, "application/octet-stream")], owner.value).into_response()
}
