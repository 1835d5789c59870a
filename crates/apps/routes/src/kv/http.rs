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
use serde::Deserialize;
use serde_json::json;
use slipring_http::{
    Failure, KeyEncoding, KeyPath, Options, Parameters, base64, bucket_of, erased, milliseconds,
};
use slipring_model::{Cursor, limits};
use slipring_node::Node;

use super::KV;
use super::ttl::Ttl;
use slipring_kv::{Expiry, Request, Response as Outcome};

/// The description of the routes, in OpenAPI 3.1.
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

async fn list(
    State(node): State<Node>,
    Path(bucket): Path<String>,
    Parameters(paging): Parameters<Paging>,
) -> Result<impl IntoResponse, Failure> {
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
    let mut list = json!({ "keys": texts, "cursor": page.cursor.number().to_string() });
    if !others.is_empty()
        && let Some(fields) = list.as_object_mut()
    {
        fields.insert("keys_base64".to_owned(), others.into());
    }
    Ok(Json(list))
}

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
            (StatusCode::MULTIPLE_CHOICES, Json(json!({ "siblings_hex": texts }))).into_response()
        }
    };
    add_tag(&mut response, &context);
    if let Some(at) = expires_at {
        response.headers_mut().insert("slipring-expires-at-ms", at.into());
    }
    Ok(response)
}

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
    let outcome = node.call_with_ttl(&KV, bucket, path.key, request, options.0, start_ms).await?;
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
