//! `/kv`: any JSON value, with the number of answers that each request needs.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use slipring_http::{Failure, JsonBody, KeyPath, Parameters, parse_json};
use slipring_model::limits;
use slipring_node::{CallOptions, Node};

use super::Target;
use crate::kv::Expiry;

const BUCKET: &str = "default";

/// The query parameters of all these requests.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Copies {
    replication_factor: Option<u8>,
    quorum_count: Option<u8>,
}

/// The body of a request for a new value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Entry<'b> {
    key: String,
    #[serde(borrow)]
    value: &'b RawValue,
    replication_factor: Option<u8>,
    quorum_count: Option<u8>,
}

impl Copies {
    /// The number of replicas that must answer.
    ///
    /// # Errors
    /// If the bucket has another number of copies than the client asks for.
    fn acks(&self, node: &Node) -> Result<Option<u8>, Failure> {
        let layout = node.layout();
        let copies = layout.bucket_named(BUCKET).map(|(_, entry)| entry.policy.replicas);
        match (self.replication_factor, copies) {
            (Some(asked), Some(copies)) if asked != copies => Err(Failure::invalid(format!(
                "replicationFactor is {asked}, but each key of the bucket \"{BUCKET}\" has {copies} copies; nothing was \
                 done: omit it, or change the bucket with `slipring bucket set {BUCKET} --replicas`"
            ))),
            _ => Ok(self.quorum_count),
        }
    }
}

pub(super) async fn read(
    State(node): State<Node>,
    KeyPath { key, .. }: KeyPath,
    Parameters(copies): Parameters<Copies>,
) -> Result<Response, Failure> {
    let options = CallOptions { read_acks: copies.acks(&node)?, ..CallOptions::default() };
    Target { node: &node, bucket: BUCKET, key, options }.read().await
}

pub(super) async fn write(
    State(node): State<Node>,
    KeyPath { key, .. }: KeyPath,
    Parameters(copies): Parameters<Copies>,
    JsonBody(value): JsonBody,
) -> Result<StatusCode, Failure> {
    parse_json::<&RawValue>(&value).map_err(|error| invalid("the body must be a JSON value", &error))?;
    put(&node, key, value, &copies).await?;
    Ok(StatusCode::OK)
}

pub(super) async fn create(
    State(node): State<Node>,
    Parameters(copies): Parameters<Copies>,
    JsonBody(body): JsonBody,
) -> Result<impl IntoResponse, Failure> {
    let entry: Entry<'_> = parse_json(&body)
        .map_err(|error| invalid("the body must be {\"key\": \"KEY\", \"value\": JSON}", &error))?;
    if !(1..=limits::KEY_BYTES_MAX).contains(&entry.key.len()) {
        let (most, length) = (limits::KEY_BYTES_MAX, entry.key.len());
        return Err(Failure::invalid(format!(
            "a key has 1 to {most} bytes, not {length}; nothing was changed"
        )));
    }
    let value = body.slice_ref(entry.value.get().as_bytes());
    let copies = Copies {
        replication_factor: entry.replication_factor.or(copies.replication_factor),
        quorum_count: entry.quorum_count.or(copies.quorum_count),
    };
    put(&node, entry.key.into(), value, &copies).await?;
    Ok((StatusCode::CREATED, Json(json!({}))))
}

pub(super) async fn delete(
    State(node): State<Node>,
    KeyPath { key, .. }: KeyPath,
    Parameters(copies): Parameters<Copies>,
) -> Result<StatusCode, Failure> {
    let options = CallOptions { write_acks: copies.acks(&node)?, ..CallOptions::default() };
    Target { node: &node, bucket: BUCKET, key, options }.delete().await?;
    Ok(StatusCode::OK)
}

async fn put(node: &Node, key: Bytes, value: Bytes, copies: &Copies) -> Result<(), Failure> {
    let options = CallOptions { write_acks: copies.acks(node)?, ..CallOptions::default() };
    Target { node, bucket: BUCKET, key, options }.write(value, Expiry::Default).await
}

fn invalid(expected: &str, error: &serde_json::Error) -> Failure {
    Failure::invalid(format!("{expected}: {error}; nothing was changed"))
}
