//! Blobs for programs, and their HTTP routes.

mod content;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
#[doc(hidden)]
pub use slipring_blobs::steps::SERVICE;
pub use slipring_blobs::{
    ATTRIBUTES_BYTES_MAX, Attributes, BLOB_BYTES_MAX, Blob, BlobBucket, BlobError, BlobStatus, Blobs,
    BucketSettings, CREDITS_LOG, Census, Condition, Content, DEFAULT_BUCKET, Expiry, FileId, Folder, Hash,
    Info, LIST_MAX, Ledger, Lifecycle, LifecycleRule, Listing, NAME_BYTES_MAX, NodeBlobs, PARTS_MAX, Part,
    Reader, Sample, Settings, ShardFiles, Standing, Tags, Tally, Upload, UploadId, Writer, install,
};
use slipring_http::{Failure, KeyEncoding, Parameters, Routes, base64, erased, grpc};
use slipring_node::Node;
use slipring_node::accounts::{Right, check};

/// The description of the routes, in OpenAPI 3.1.
const OPENAPI: &str = include_str!("blobs/openapi.json");

pub(crate) fn routes() -> Routes {
    let http = Router::new()
        .route("/v1/blobs", get(erased(status)))
        .route("/v1/blobs/{bucket}", get(erased(list)).put(erased(create)).delete(erased(delete)))
        .route(
            "/v1/blobs/{bucket}/{*key}",
            get(erased(content::get)).put(erased(content::put)).delete(erased(content::delete)),
        )
        .route("/v1/credits", get(erased(credits)));
    Routes { http, openapi: OPENAPI, grpc: grpc::Services::default() }
}

#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    cursor: String,
    limit: Option<usize>,
    #[serde(default)]
    key_encoding: KeyEncoding,
}

async fn status(State(node): State<Node>) -> Result<Json<BlobStatus>, Failure> {
    Ok(Json(Blobs::of(&node)?.status().await?))
}

async fn credits(State(node): State<Node>) -> Result<Json<Value>, Failure> {
    Ok(Json(standings(&Blobs::of(&node)?.credits().await?)))
}

/// A ledger as JSON, with its scores from 0 to 1.
#[must_use]
#[doc(hidden)]
pub fn standings(ledger: &Ledger) -> Value {
    let nodes = ledger.nodes.iter().map(|(id, standing)| {
        let [reputation, presence] = [standing.reputation, standing.presence].map(|score| score as f64 / 1e9);
        let (is_trusted, Standing { credits, audits, .. }) = (standing.is_trusted(), standing);
        json!({ "id": id, "reputation": reputation, "presence": presence, "is_trusted": is_trusted, "credits": credits, "audits": audits })
    });
    json!({ "at_ms": ledger.at_ms, "nodes": nodes.collect::<Vec<_>>() })
}

async fn create(State(node): State<Node>, Path(name): Path<String>) -> Result<Json<Value>, Failure> {
    let bucket = Blobs::of(&node)?.create_bucket(&name).await.map_err(failure)?;
    Ok(Json(json!({ "name": name, "number": bucket.id().0 })))
}

async fn delete(State(node): State<Node>, Path(name): Path<String>) -> Result<StatusCode, Failure> {
    let existed = Blobs::of(&node)?.delete_bucket(&name).await.map_err(failure)?;
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(no_bucket)
}

async fn list(
    State(node): State<Node>,
    Path(name): Path<String>,
    Parameters(query): Parameters<ListQuery>,
) -> Result<Json<Value>, Failure> {
    let from = base64::decode(query.cursor.as_bytes())
        .ok_or_else(|| Failure::invalid("the cursor is not that of a page"))?;
    let prefix = match query.key_encoding {
        KeyEncoding::Text => query.prefix.into_bytes(),
        KeyEncoding::Base64 => base64::decode(query.prefix.as_bytes())
            .ok_or_else(|| Failure::invalid("the prefix is not base64"))?,
    };
    let listing = match find(&node, &name, Right::List)? {
        Some(bucket) => {
            bucket.list(&prefix, &from, query.limit.unwrap_or(LIST_MAX).max(1)).await.map_err(failure)?
        }
        None if name == DEFAULT_BUCKET => Listing { blobs: Vec::new(), next: None },
        None => return Err(no_bucket()),
    };
    let blobs = listing.blobs.iter().map(|(name, info)| match query.key_encoding {
        KeyEncoding::Text => described(&String::from_utf8_lossy(name), info),
        KeyEncoding::Base64 => described(&base64::encode(name), info),
    });
    Ok(Json(
        json!({ "blobs": blobs.collect::<Vec<_>>(), "cursor": listing.next.map(|name| base64::encode(&name)) }),
    ))
}

/// Only a caller with the right learns that a bucket is missing.
fn find(node: &Node, name: &str, right: Right) -> Result<Option<BlobBucket>, Failure> {
    let bucket = Blobs::of(node)?.bucket(name);
    check(right, bucket.as_ref().map(BlobBucket::id), &[], &[])?;
    Ok(bucket)
}

fn described(name: &str, Info { bytes, root, modified_ms, attributes }: &Info) -> Value {
    json!({ "name": name, "bytes": bytes, "root": root, "etag": attributes.etag, "modified_ms": modified_ms })
}

fn failure(error: BlobError) -> Failure {
    let status = match error {
        BlobError::Condition | BlobError::NoBlob => {
            return Failure::new(StatusCode::PRECONDITION_FAILED, "conflict", error.to_string());
        }
        BlobError::Name => StatusCode::URI_TOO_LONG,
        BlobError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        other => return slipring_model::Error::from(other).into(),
    };
    Failure::new(status, "invalid", error.to_string())
}

fn no_bucket() -> Failure {
    Failure::not_found("no bucket of blobs has this name; create it with `slipring blob create-bucket`")
}
