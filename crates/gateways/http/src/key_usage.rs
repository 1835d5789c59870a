//! Routes for the keys that load a cluster: the most used, the largest, and their number in each bucket.

use axum::extract::{Path, State};
use axum::response::Json;
use serde::{Deserialize, Serialize};
use slipring_model::{BucketId, BucketName, Cursor, NodeId};
use slipring_node::{HotKey, LargeKey, Node, Region};
use slipring_ring::BucketEntry;
use slipring_tasks::join_all;

use super::buckets::bucket_of;
use super::bytes_field::BytesField;
use super::failure::Failure;
use super::parameters::Parameters;

#[derive(Deserialize)]
pub(super) struct Paging {
    #[serde(default)]
    cursor: u64,
}

#[derive(Serialize)]
pub(super) struct HotKeys {
    keys: Vec<HotKeyReply>,
    /// The nodes that did not answer.
    silent_nodes: Vec<NodeId>,
}

#[derive(Serialize)]
struct HotKeyReply {
    bucket: Option<BucketName>,
    #[serde(flatten)]
    key: BytesField,
    reads: u64,
    writes: u64,
}

#[derive(Serialize)]
pub(super) struct LargeKeys {
    cursor: String,
    done: f64,
    keys: Vec<LargeKeyReply>,
    measured: u64,
}

#[derive(Serialize)]
struct LargeKeyReply {
    bytes: u64,
    is_partial: bool,
    #[serde(flatten)]
    key: BytesField,
    records: u64,
}

#[derive(Serialize)]
pub(super) struct KeyCounts {
    buckets: Vec<KeyCount>,
}

/// The keys of one bucket.
#[derive(Serialize)]
#[serde(untagged)]
enum KeyCount {
    Counted { keys: u64, name: BucketName },
    Failed { name: BucketName, problem: String },
}

/// Watches the requests on all nodes for a second, and names the most used keys.
///
/// # Operation
/// - Tag: Cluster
/// - 200: Up to 20 keys that the user may list and read, each with bucket, key or key_base64, reads and writes; and
///   silent_nodes. Above 4,096 requests on a node, the numbers are estimates.
pub(super) async fn hot(State(node): State<Node>) -> Result<Json<HotKeys>, Failure> {
    let (report, layout) = (node.hot_keys().await?, node.layout());
    let described = |hot: &HotKey| {
        let bucket = layout.buckets().get(&hot.bucket).map(|entry| entry.name.clone());
        HotKeyReply { bucket, key: BytesField::new("key", &hot.key), reads: hot.reads, writes: hot.writes }
    };
    let keys = report.keys.iter().map(described).collect();
    Ok(Json(HotKeys { keys, silent_nodes: report.silent }))
}

/// Measures a part of a bucket, and names its largest keys.
///
/// # Operation
/// - Tag: Cluster
/// - Query `cursor`: The cursor of the page before. `{ default = "0" }`
/// - 200: Of the 20 largest keys, those that the user may list and read, each with key or key_base64, bytes, records
///   and is_partial; measured, the number of keys in this part; done, the share of the bucket so far; and cursor, which
///   is "0" after the last page.
/// - 404: No such bucket.
/// - 503: No replica of a partition answers; repeat the request.
///
/// # Parameters of all methods
/// - Path `bucket`: `{ example = "default" }`
pub(super) async fn large(
    State(node): State<Node>,
    Path(bucket): Path<String>,
    Parameters(paging): Parameters<Paging>,
) -> Result<Json<LargeKeys>, Failure> {
    let cursor = Cursor::new(paging.cursor)
        .ok_or_else(|| Failure::invalid("cursor must be 0 or the cursor of an earlier response"))?;
    let page = node.large_keys(bucket_of(&node, &bucket)?, cursor).await?;
    let described = |large: &LargeKey| LargeKeyReply {
        bytes: large.bytes,
        is_partial: large.is_partial,
        key: BytesField::new("key", &large.key),
        records: large.records,
    };
    let keys = page.keys.iter().map(described).collect();
    let done = if page.cursor.is_start() { 1.0 } else { page.cursor.position().0 as f64 / u64::MAX as f64 };
    // The cursor is text, because many JSON parsers round large numbers.
    let cursor = page.cursor.number().to_string();
    Ok(Json(LargeKeys { keys, measured: page.measured, done, cursor }))
}

/// The number of keys in each bucket.
///
/// # Operation
/// - Tag: Cluster
/// - 200: buckets, each with name, and with keys or with the problem that prevents the count.
pub(super) async fn counts(State(node): State<Node>) -> Json<KeyCounts> {
    let layout = node.layout();
    let count = async |(bucket, entry): (&BucketId, &BucketEntry)| match node
        .count(*bucket, &Region::whole())
        .await
    {
        Ok(keys) => KeyCount::Counted { name: entry.name.clone(), keys },
        Err(error) => KeyCount::Failed { name: entry.name.clone(), problem: error.message.into_owned() },
    };
    let mut counting = Vec::new();
    for bucket in layout.visible_buckets() {
        counting.push(count(bucket));
    }
    Json(KeyCounts { buckets: join_all(counting).await })
}
