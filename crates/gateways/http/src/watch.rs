//! Watches as server-sent events. The id of an event is its revision or its cursor, so `Last-Event-ID` continues a watch.
//!
//! Source: the HTML standard, 9.2.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::header;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use slipring_model::Error;
use slipring_node::{Changed, ClientMemory};
use slipring_tasks::run_for;

use super::buckets::bucket_of;
use super::bytes_field::BytesField;
use super::call_options::number;
use super::failure::{ErrorDetail, Failure};
use super::key_path::KeyPath;
use super::parameters::Parameters;
use super::watch_pages::{Asked, Page, WatchPages};

/// The parameters of a watch.
#[derive(Deserialize)]
pub(super) struct Watching {
    #[serde(default, deserialize_with = "slipring_input::field::boolean")]
    prefix: bool,
    after: Option<u64>,
    shard: Option<u32>,
    cursor: Option<String>,
    #[serde(skip)]
    memory: Option<ClientMemory>,
}

impl<S: Sync> FromRequestParts<S> for Watching {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let Parameters(given): Parameters<Self> = Parameters::from_request_parts(parts, state).await?;
        // A client that reconnects repeats its first URL, so the header counts before the parameter.
        let memory = parts.extensions.get().cloned();
        let last =
            parts.headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
        if given.cursor.is_some() {
            return Ok(Self { cursor: last.or(given.cursor), memory, ..given });
        }
        // After a split, the ids of a watch of a prefix are cursors.
        if last.as_ref().is_some_and(|id| id.contains('.')) {
            return Ok(Self { cursor: last, after: None, shard: None, memory, ..given });
        }
        let after = number(&parts.headers, "last-event-id")?.or(given.after);
        Ok(Self { after, memory, ..given })
    }
}

/// The data of a server-sent event.
#[derive(Default, Serialize)]
struct WatchEvent {
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorDetail>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(flatten)]
    key: Option<BytesField>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u8>,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(flatten)]
    value: Option<BytesField>,
}

/// The changes of a key or a prefix, as server-sent events.
///
/// # Operation
/// - Tag: Keys
/// - 200 `text/event-stream`: A stream of the events put, delete and progress. The id of each is its revision, and its
///   data is JSON with type and revision. A change also has key or key_base64; put has value or value_base64, and
///   expires_at_ms if the value expires. An event error ends the stream.
/// - 400: The bucket is not strong, or the shard is missing.
/// - 404: No such bucket.
/// - 409: The revision has left the log.
/// - 503: The shard has no leader.
///
/// # Parameters of all methods
/// - Path `bucket`: A strong bucket. `{ example = "default" }`
/// - Path `key`: The key or the prefix; any byte may be a %-escape. `{ maxLength = 4096, example = "greeting" }`
/// - Query `key_encoding`: The encoding of the key in the path. `{ enum = ["text", "base64"], default = "text" }`
/// - Query `prefix`: Watch all keys that begin with the key. `{ type = "boolean", default = false }`
/// - Query `after`: Send the changes after this revision. Default: the current revision.
///   `{ type = "integer", minimum = 0 }`
/// - Query `shard`: The shard to watch. With several fixed shards, a prefix without a hash tag needs this or cursor.
///   `{ type = "integer", minimum = 0, maximum = 63 }`
/// - Query `cursor`: Watch a prefix in all shards: now, or the cursor of the last event. Each event then has a cursor, which
///   is its id, and each change has a shard. `{ pattern = "^(now|[0-9]+([.][0-9]+)*)$" }`
/// - Header `Last-Event-ID`: As after, and counts before it. With a cursor, or after a split, it is a cursor.
///   `{ pattern = "^[0-9]+([.][0-9]+)*$" }`
pub(super) async fn keys(
    State(pages): State<WatchPages>,
    path: KeyPath,
    watching: Watching,
) -> Result<Response, Failure> {
    stream(pages, &path.bucket, path.key, watching).await
}

/// The changes of all keys of a bucket or a shard, as server-sent events.
///
/// # Operation
/// - Tag: Keys
/// - 200 `text/event-stream`: A stream of the events put, delete and progress. The id of each is its revision, and its
///   data is JSON with type and revision. A change also has key or key_base64; put has value or value_base64, and
///   expires_at_ms if the value expires. An event error ends the stream.
/// - 400: The bucket is not strong, or the shard is missing.
/// - 404: No such bucket.
/// - 409: The revision has left the log.
/// - 503: The shard has no leader.
///
/// # Parameters of all methods
/// - Path `bucket`: A strong bucket. `{ example = "default" }`
/// - Query `after`: Send the changes after this revision. Default: the current revision.
///   `{ type = "integer", minimum = 0 }`
/// - Query `shard`: The shard to watch. A bucket with several fixed shards needs this or cursor.
///   `{ type = "integer", minimum = 0, maximum = 63 }`
/// - Query `cursor`: Watch a prefix in all shards: now, or the cursor of the last event. Each event then has a cursor, which
///   is its id, and each change has a shard. `{ pattern = "^(now|[0-9]+([.][0-9]+)*)$" }`
/// - Header `Last-Event-ID`: As after, and counts before it. With a cursor, or after a split, it is a cursor.
///   `{ pattern = "^[0-9]+([.][0-9]+)*$" }`
pub(super) async fn bucket(
    State(pages): State<WatchPages>,
    Path(bucket): Path<String>,
    watching: Watching,
) -> Result<Response, Failure> {
    stream(pages, &bucket, Bytes::new(), Watching { prefix: true, ..watching }).await
}

async fn stream(
    pages: WatchPages,
    bucket: &str,
    key: Bytes,
    watching: Watching,
) -> Result<Response, Failure> {
    let Watching { prefix: is_prefix, after, shard, cursor, memory } = watching;
    let asked =
        Asked { bucket: bucket_of(&pages.node, bucket)?, key, is_prefix, after, shard, cursor, memory };
    // One chunk has the whole page, so that the port counts all of it in the memory for clients.
    let chunks = pages.open(asked).await?.map(|page| {
        Ok::<_, Infallible>(page.map_or_else(last_event, |page| run_for(page.bytes(), || events(&page))))
    });
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

fn events(page: &Page) -> String {
    let mut cursor = page.place.as_ref().map(|place| place.cursor.clone());
    if page.changes.is_empty() {
        return encode(&WatchEvent {
            kind: "progress",
            revision: Some(page.revision),
            cursor: cursor.map(|cursor| cursor.to_string()),
            ..WatchEvent::default()
        });
    }
    let shard = page.place.as_ref().map(|place| place.shard);
    let event = |Changed { key, value, expires_at, revision, .. }: &Changed| {
        // The stream may end after any event of the page.
        if let Some((cursor, shard)) = cursor.as_mut().zip(shard) {
            cursor.pass(shard, *revision);
        }
        encode(&WatchEvent {
            cursor: cursor.as_ref().map(ToString::to_string),
            error: None,
            expires_at_ms: *expires_at,
            key: Some(BytesField::new("key", key)),
            revision: Some(*revision),
            shard,
            kind: if value.is_some() { "put" } else { "delete" },
            value: value.as_ref().map(|value| BytesField::new("value", value)),
        })
    };
    page.changes.iter().map(event).collect()
}

/// JSON escapes line breaks, so no key or value can end the event.
fn encode(event: &WatchEvent) -> String {
    let data = serde_json::to_string(event).expect("an event is plain data");
    match event.cursor.clone().or_else(|| event.revision.map(|revision| revision.to_string())) {
        Some(id) => format!("event: {}\nid: {id}\ndata: {data}\n\n", event.kind),
        None => format!("event: {}\ndata: {data}\n\n", event.kind),
    }
}

/// The event has no id, so the client keeps its revision.
fn last_event(error: Error) -> String {
    let Failure { kind, message, .. } = error.into();
    encode(&WatchEvent { kind: "error", error: Some(ErrorDetail { kind, message }), ..WatchEvent::default() })
}
