//! Routes for the keys that load a cluster: the most used, the largest, and their number in each bucket.

use axum::extract::{Path, State};
use axum::response::Json;
use futures::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use slipring_model::{BucketId, Cursor};
use slipring_node::{HotKey, LargeKey, Node, Region};
use slipring_ring::BucketEntry;

use super::buckets::bucket_of;
use super::bytes_field::bytes_field;
use super::failure::Failure;
use super::parameters::Parameters;

#[derive(Deserialize)]
pub(super) struct Paging {
    #[serde(default)]
    cursor: u64,
}

pub(super) async fn hot(State(node): State<Node>) -> Result<Json<Value>, Failure> {
    let (report, layout) = (node.hot_keys().await?, node.layout());
    let described = |hot: &HotKey| {
        let bucket = layout.buckets().get(&hot.bucket).map(|entry| &entry.name);
        with_key(&hot.key, json!({ "bucket": bucket, "reads": hot.reads, "writes": hot.writes }))
    };
    let keys: Vec<Value> = report.keys.iter().map(described).collect();
    Ok(Json(json!({ "keys": keys, "silent_nodes": report.silent })))
}

pub(super) async fn large(
    State(node): State<Node>,
    Path(bucket): Path<String>,
    Parameters(paging): Parameters<Paging>,
) -> Result<Json<Value>, Failure> {
    let cursor = Cursor::new(paging.cursor)
        .ok_or_else(|| Failure::invalid("cursor must be 0 or the cursor of an earlier response"))?;
    let page = node.large_keys(bucket_of(&node, &bucket)?, cursor).await?;
    let described = |LargeKey { key, bytes, records, is_partial, .. }: &LargeKey| {
        with_key(key, json!({ "bytes": bytes, "records": records, "is_partial": is_partial }))
    };
    let keys: Vec<Value> = page.keys.iter().map(described).collect();
    let done = if page.cursor.is_start() { 1.0 } else { page.cursor.position().0 as f64 / u64::MAX as f64 };
    // The cursor is text, because many JSON parsers round large numbers.
    let cursor = page.cursor.number().to_string();
    Ok(Json(json!({ "keys": keys, "measured": page.measured, "done": done, "cursor": cursor })))
}

pub(super) async fn counts(State(node): State<Node>) -> Json<Value> {
    let layout = node.layout();
    let count = async |(bucket, entry): (&BucketId, &BucketEntry)| match node
        .count(*bucket, &Region::whole())
        .await
    {
        Ok(keys) => json!({ "name": entry.name, "keys": keys }),
        Err(error) => json!({ "name": entry.name, "problem": error.message }),
    };
    let mut counting = Vec::new();
    for bucket in layout.buckets() {
        counting.push(count(bucket));
    }
    Json(json!({ "buckets": join_all(counting).await }))
}

fn with_key(key: &[u8], mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.extend([bytes_field("key", key)]);
    }
    object
}
