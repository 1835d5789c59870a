//! The HTTP routes for keys: read, write, delete, list.
//!
//! An ETag is a causal context: a write with the ETag of a read replaces exactly the value that was read.

mod tags;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use serde::{Deserialize, Serialize};
use slipring_http::{
    Failure, KeyEncoding, KeyPath, Options, Parameters, base64, bucket_of, erased, milliseconds,
};
use slipring_model::{Cursor, limits};
use slipring_node::{Internals, Node};

use super::KV;
use super::ttl::Ttl;
use slipring_kv::{Expiry, Request, Response as Outcome};

/// The routes in OpenAPI 3.1. `cargo xtask fix` derives the file from the handlers.
pub(super) const OPENAPI: &str = include_str!("http/openapi.json");

pub(super) fn router() -> Router<Node> {
    Router::new()
        .route("/v1/kv/{bucket}", get(erased(list)))
        .route("/v1/kv/{bucket}/{*key}", get(erased(read)).put(erased(write)).delete(erased(delete)))
}

/// The query parameters of a list of keys.
#[derive(Deserialize)]
struct Paging {
    #[serde(default)]
    cursor: u64,
    #[serde(default = "default_count")]
    count: usize,
    #[serde(default)]
    key_encoding: KeyEncoding,
}

/// The query parameters of a write or a deletion.
#[derive(Deserialize)]
struct Writing {
    #[serde(default, deserialize_with = "slipring_input::field::milliseconds")]
    ttl_ms: Option<u64>,
    #[serde(default, deserialize_with = "slipring_input::field::boolean")]
    return_previous: bool,
}

fn default_count() -> usize {
    100
}

#[derive(Serialize)]
struct KeyPage {
    cursor: String,
    keys: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys_base64: Vec<String>,
}

#[derive(Serialize)]
struct Siblings {
    siblings_hex: Vec<String>,
}

/// A page of keys.
///
/// # Operation
/// - Tag: Keys
/// - Query `cursor`: `{ pattern = "^[0-9]+$", default = "0" }`
/// - Query `count`: `{ type = "integer", minimum = 1, maximum = 1024, default = 100 }`
/// - Query `key_encoding`: The encoding of keys; base64 has no padding, and uses - and _.
///   `{ enum = ["text", "base64"], default = "text" }`
/// - 200: Keys, and the cursor of the next page as text; "0" after the last page. Keys that are not UTF-8 are in
///   keys_base64; with key_encoding=base64, all keys are in keys.
///
/// # Parameters of all methods
/// - Path `bucket`: `{ example = "default" }`
async fn list(
    State(node): State<Node>,
    Path(bucket): Path<String>,
    Parameters(paging): Parameters<Paging>,
) -> Result<Json<KeyPage>, Failure> {
    if !(1..=limits::PAGE_RECORDS_MAX).contains(&paging.count) {
        return Err(Failure::invalid(format!("count must be 1 to {}", limits::PAGE_RECORDS_MAX)));
    }
    let bucket = bucket_of(&node, &bucket)?;
    let cursor = Cursor::new(paging.cursor).ok_or_else(|| {
        Failure::invalid("cursor must be 0 or the cursor of an earlier response; all cursors are below 2^53")
    })?;
    let page = node.scan(bucket, cursor, paging.count).await?;
    let (mut texts, mut others) = (Vec::new(), Vec::new());
    for key in &page.keys {
        match std::str::from_utf8(key) {
            _ if paging.key_encoding == KeyEncoding::Base64 => texts.push(base64::encode(key)),
            Ok(text) => texts.push(text.to_owned()),
            Err(_) => others.push(base64::encode(key)),
        }
    }
    // The cursor is text, because many JSON parsers round large numbers.
    Ok(Json(KeyPage { cursor: page.cursor.number().to_string(), keys: texts, keys_base64: others }))
}

/// The value; its ETag is its causal context.
///
/// # Operation
/// - Tag: Keys
/// - Header `If-Match`: * or a list of ETags: return the value only if it matches one of them.
/// - Header `If-None-Match`: * or a list of ETags: return the value only if it matches none of them.
/// - 200: The bytes.
/// - 304: The value matches If-None-Match.
/// - 300 [`Siblings`]: Concurrent values, in a bucket that keeps siblings.
/// - 404: No such key.
/// - 412: The value does not match If-Match.
/// - 503: Too few replicas answered.
///
/// # Parameters of all methods
/// - Path `bucket`: `{ example = "default" }`
/// - Path `key`: 1 to 4096 bytes, which may include slashes; any byte may be a %-escape.
///   `{ maxLength = 4096, example = "greeting" }`
/// - Query `key_encoding`: The encoding of the key in the path. `{ enum = ["text", "base64"], default = "text" }`
/// - Query `read_acks`: As Slipring-Read-Acks. `{ type = "integer", minimum = 1, maximum = 7 }`
/// - Query `write_acks`: As Slipring-Write-Acks. `{ type = "integer", minimum = 1, maximum = 7 }`
/// - Query `timeout_ms`: As Slipring-Timeout-Ms. `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Read-Acks`: The number of replicas that must answer a read, instead of the bucket's. Refused if
///   above the bucket's copies (400), or if too few copies exist now (503). In a strong bucket, 1 asks for a local
///   read, which may be stale. `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Write-Acks`: The number of replicas that must acknowledge a write, instead of the bucket's, with
///   the same limits. `{ type = "integer", minimum = 1 }`
/// - Header `Slipring-Timeout-Ms`: `{ type = "integer", minimum = 1 }`
async fn read(
    State(node): State<Node>,
    path: KeyPath,
    options: Options,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let only = tags::precondition(&headers)?;
    let outcome = call(&node, path, options, Request::GetAll).await?;
    let Outcome::All { values, context, expires_at } = outcome else {
        return Err(Failure::wrong_response());
    };
    let mut response = match values.as_slice() {
        [] => return Err(Failure::not_found("there is no such key")),
        // Conditions apply to a single value only.
        [_] if only.matches.as_ref().is_some_and(|tags| !tags::name(tags, &context)) => {
            return Err(not_matched());
        }
        [_] if only.matches_none.as_ref().is_some_and(|tags| tags::name(tags, &context)) => {
            StatusCode::NOT_MODIFIED.into_response()
        }
        [value] => value_response(value.clone()),
        several => {
            let texts: Vec<_> = several.iter().map(hex::encode).collect();
            (StatusCode::MULTIPLE_CHOICES, Json(Siblings { siblings_hex: texts })).into_response()
        }
    };
    add_tag(&mut response, &context);
    if let Some(at) = expires_at {
        response.headers_mut().insert("slipring-expires-at-ms", at.into());
    }
    Ok(response)
}

/// Writes a value.
///
/// # Operation
/// - Tag: Keys
/// - Header `If-Match`: * or a list of ETags: write only if the current value matches one of them.
/// - Header `If-None-Match`: * or a list of ETags: write only if the key has no value, or a value that matches none of
///   them.
/// - Header `Slipring-TTL-Ms`: The time to live, instead of the bucket's. `{ type = "integer", minimum = 1 }`
/// - Query `ttl_ms`: As Slipring-TTL-Ms. `{ type = "integer", minimum = 1 }`
/// - Query `return_previous`: Return the previous value. If the key has concurrent values, the status is 412 and
///   nothing changes: read them all, and write without return_previous. `{ type = "boolean", default = false }`
/// - Body `application/octet-stream`
/// - 200: Written. The body is the previous value. Only with return_previous.
/// - 204: Written. With return_previous: the key had no value. The ETag is that of the new value; it is absent if the
///   key has concurrent values.
/// - 412: The condition does not hold.
/// - 413: The value is too large.
/// - 503: Nothing was written.
/// - 504: The value may have been written.
async fn write(
    State(node): State<Node>,
    path: KeyPath,
    (Parameters(writing), options): (Parameters<Writing>, Options),
    headers: HeaderMap,
    value: Bytes,
) -> Result<Response, Failure> {
    let ttl = match milliseconds(&headers, "slipring-ttl-ms")?.or(writing.ttl_ms) {
        Some(0) => return Err(Failure::invalid("a time to live must be above 0")),
        ttl => ttl,
    };
    let Ttl { expiry, start_ms } = Ttl::start(&node, ttl);
    let only = tags::precondition(&headers)?;
    let request = if writing.return_previous {
        Request::Replace { value: Some(value), expiry, only }
    } else {
        Request::Put { value, expiry, only }
    };
    let bucket = bucket_of(&node, &path.bucket)?;
    let outcome =
        Internals::of(&node).call_with_ttl(&KV, bucket, path.key, request, options.0, start_ms).await?;
    match super::strings::of_string(outcome)? {
        Outcome::Stored { context } => Ok(written(None, context)),
        Outcome::Replaced { previous, context } => Ok(written(previous, context)),
        Outcome::Conflict => Err(not_matched()),
        Outcome::Matched => Err(matched()),
        Outcome::TooLarge => {
            let message =
                format!("the value is larger than {} bytes; nothing was written", limits::VALUE_BYTES_MAX);
            Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", message))
        }
        _ => Err(Failure::wrong_response()),
    }
}

/// Deletes a value.
///
/// # Operation
/// - Tag: Keys
/// - Header `If-Match`: * or a list of ETags: delete only if the value matches one of them.
/// - Header `If-None-Match`: * or a list of ETags: delete only if the value matches none of them.
/// - Query `return_previous`: Return the deleted value. `{ type = "boolean", default = false }`
/// - 200: Deleted. The body is the deleted value. Only with return_previous.
/// - 204: Deleted.
/// - 404: No such key.
/// - 412: The condition does not hold.
/// - 503: Nothing was deleted.
/// - 504: The value may have been deleted.
async fn delete(
    State(node): State<Node>,
    path: KeyPath,
    (Parameters(writing), options): (Parameters<Writing>, Options),
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let only = tags::precondition(&headers)?;
    let request = if writing.return_previous {
        Request::Replace { value: None, expiry: Expiry::Default, only }
    } else {
        Request::Remove { only }
    };
    match call(&node, path, options, request).await? {
        Outcome::Written { done: true, previous } => Ok(written(previous, None)),
        Outcome::Written { done: false, .. } => Err(Failure::not_found("there is no such key")),
        Outcome::Conflict => Err(not_matched()),
        Outcome::Matched => Err(matched()),
        _ => Err(Failure::wrong_response()),
    }
}

async fn call(
    node: &Node,
    path: KeyPath,
    Options(options): Options,
    request: Request,
) -> Result<Outcome, Failure> {
    Ok(super::strings::of_string(
        node.call_shared(&KV, bucket_of(node, &path.bucket)?, path.key, request, options).await?,
    )?)
}

fn value_response(value: Bytes) -> Response {
    ([("content-type", "application/octet-stream")], value).into_response()
}

/// The response to a change: the previous value if the client asked for it, and the ETag of the new one.
fn written(previous: Option<Bytes>, context: Option<Bytes>) -> Response {
    let mut response = previous.map_or_else(|| StatusCode::NO_CONTENT.into_response(), value_response);
    context.iter().for_each(|context| add_tag(&mut response, context));
    response
}

fn add_tag(response: &mut Response, context: &[u8]) {
    if let Ok(value) = tags::tag(context).parse() {
        response.headers_mut().insert(header::ETAG, value);
    }
}

fn not_matched() -> Failure {
    precondition(
        "the current value matches no ETag in If-Match: it was changed, deleted or has expired; read the key again",
    )
}

fn matched() -> Failure {
    precondition("the current value matches If-None-Match; nothing was changed")
}

fn precondition(message: &str) -> Failure {
    Failure::new(StatusCode::PRECONDITION_FAILED, "conflict", message)
}
