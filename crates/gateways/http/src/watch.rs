//! Watches as server-sent events. The id of an event is its revision, so `Last-Event-ID` continues a watch.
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
use serde::Deserialize;
use serde_json::{Map, Value, json};
use slipring_model::Error;
use slipring_node::{Changed, ClientMemory};
use slipring_tasks::run_for;

use super::buckets::bucket_of;
use super::bytes_field::bytes_field;
use super::call_options::number;
use super::failure::Failure;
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
    #[serde(skip)]
    memory: Option<ClientMemory>,
}

impl<S: Sync> FromRequestParts<S> for Watching {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let Parameters(given): Parameters<Self> = Parameters::from_request_parts(parts, state).await?;
        // A client that reconnects repeats its first URL, so the header counts before the parameter.
        let after = number(&parts.headers, "last-event-id")?.or(given.after);
        Ok(Self { after, memory: parts.extensions.get().cloned(), ..given })
    }
}

/// Watches a key or a prefix.
pub(super) async fn keys(
    State(pages): State<WatchPages>,
    path: KeyPath,
    watching: Watching,
) -> Result<Response, Failure> {
    stream(pages, &path.bucket, path.key, watching).await
}

/// Watches all keys of a bucket.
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
    let Watching { prefix: is_prefix, after, shard, memory } = watching;
    let asked = Asked { bucket: bucket_of(&pages.node, bucket)?, key, is_prefix, after, shard, memory };
    // One chunk has the whole page, so that the port counts all of it in the memory for clients.
    let chunks = pages.open(asked).await?.map(|page| {
        Ok::<_, Infallible>(page.map_or_else(last_event, |page| run_for(page.bytes(), || events(&page))))
    });
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

fn events(page: &Page) -> String {
    if page.changes.is_empty() {
        return event("progress", page.revision, Map::new());
    }
    page.changes.iter().map(change_event).collect()
}

fn change_event(Changed { key, value, expires_at, revision, .. }: &Changed) -> String {
    let mut fields = Map::from_iter([bytes_field("key", key)]);
    fields.extend(value.as_ref().map(|value| bytes_field("value", value)));
    fields.extend(expires_at.map(|at| ("expires_at_ms".to_owned(), at.into())));
    event(if value.is_some() { "put" } else { "delete" }, *revision, fields)
}

/// JSON escapes line breaks, so no key or value can end the event.
fn event(name: &str, revision: u64, mut fields: Map<String, Value>) -> String {
    fields.extend([("type".to_owned(), name.into()), ("revision".to_owned(), revision.into())]);
    format!("event: {name}\nid: {revision}\ndata: {}\n\n", Value::Object(fields))
}

/// The event has no id, so the client keeps its revision.
fn last_event(error: Error) -> String {
    let Failure { kind, message, .. } = error.into();
    let data = json!({ "type": "error", "error": { "kind": kind, "message": message } });
    format!("event: error\ndata: {data}\n\n")
}
