//! The routes of one blob. Their bodies are streams, so a request needs the same memory for any size.

use std::ops::Range;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::State;
use axum::http::header::{self, HeaderName};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use slipring_blobs::{
    Attributes, BLOB_BYTES_MAX, Blob, BlobBucket, BlobError, Blobs, Condition, Content, DEFAULT_BUCKET, Hash,
    Info, Wanted,
};
use slipring_http::{Failure, KeyPath, Parameters, base64};
use slipring_node::Node;
use slipring_node::accounts::{Right, check_add};

use super::{described, failure, find, no_bucket};

/// An upload has stalled if no byte arrives for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
pub(super) struct ReadQuery {
    #[serde(default)]
    extents: bool,
    extent: Option<usize>,
    chunk: Option<usize>,
}

#[derive(Serialize)]
struct ExtentList {
    extents: Vec<Content>,
    root: Hash,
}

#[derive(Serialize)]
struct ChunkProof {
    chunk: String,
    hashes: String,
}

/// Stores a blob.
///
/// # Operation
/// - Header `If-Match`: The entity tag that the blob must have.
/// - Header `If-None-Match`: The name must have no blob. `{ enum = ["*"] }`
/// - Body `application/octet-stream`: Up to 1 TiB, with any content type. `{ type = "string" }`
/// - 201 [`super::BlobReply`]: name, bytes, root, etag and modified_ms.
/// - 404: No such bucket.
/// - 408: The upload has stalled.
/// - 412: The condition does not hold.
/// - 413: The blob is too large.
/// - 503: Too few nodes take shards; nothing was changed.
/// - 504: The name may have the blob.
pub(super) async fn put(
    State(node): State<Node>,
    path: KeyPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let (blobs, condition) = (Blobs::of(&node)?, condition(&headers)?);
    if body.size_hint().lower() > BLOB_BYTES_MAX {
        return Err(failure(BlobError::TooLarge));
    }
    let found = blobs.bucket(&path.bucket);
    check_add(found.as_ref().map(BlobBucket::id), &[])?;
    let bucket = match found {
        None if path.bucket == DEFAULT_BUCKET => {
            blobs.create_bucket(DEFAULT_BUCKET).await.map_err(failure)?
        }
        found => found.ok_or_else(no_bucket)?,
    };
    let (mut writer, mut parts) =
        (bucket.writer(path.key.clone()).map_err(failure)?, body.into_data_stream());
    let stalled = |_| {
        Failure::new(StatusCode::REQUEST_TIMEOUT, "invalid", "the upload has stalled; nothing was changed")
    };
    while let Some(part) = tokio::time::timeout(SILENCE_MAX, parts.next()).await.map_err(stalled)? {
        let part = part.map_err(|_| Failure::invalid("the request body ended early; nothing was changed"))?;
        writer.write(part).await.map_err(failure)?;
    }
    let kind =
        text(&headers, header::CONTENT_TYPE).map(|kind| (header::CONTENT_TYPE.to_string(), kind.to_owned()));
    let attributes = Attributes { etag: String::new(), headers: kind.into_iter().collect() };
    let info = writer.finish(attributes, condition).await.map_err(failure)?;
    Ok((StatusCode::CREATED, identity(&info), Json(described(&String::from_utf8_lossy(&path.key), &info)))
        .into_response())
}

/// Deletes a blob.
///
/// # Operation
/// - Header `If-Match`: The entity tag that the blob must have.
/// - 204: Deleted.
/// - 404: No such blob.
/// - 412: The blob has another entity tag.
pub(super) async fn delete(
    State(node): State<Node>,
    path: KeyPath,
    headers: HeaderMap,
) -> Result<StatusCode, Failure> {
    let bucket = find(&node, &path.bucket, Right::Write)?.ok_or_else(|| missing(&path))?;
    let existed = bucket.delete(path.key, condition(&headers)?).await.map_err(failure)?;
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(no_blob)
}

/// Reads a blob, a range of it, or a sample with its proof.
///
/// # Operation
/// - Header `Range`: One range of bytes.
/// - Header `If-Range`: The entity tag for which the range counts.
/// - Header `If-Match`: The entity tag that the blob must have.
/// - Header `If-None-Match`: An entity tag that the client has.
/// - Query `extents`: Return root and extents instead, each with bytes and hash.
///   `{ type = "boolean", default = false }`
/// - Query `chunk`: Return this chunk of an extent instead, and the hashes of all its chunks, in base64.
///   `{ type = "integer", minimum = 0 }`
/// - Query `extent`: The extent of that chunk. `{ type = "integer", minimum = 0, default = 0 }`
/// - 200 `application/octet-stream`, [`ExtentList`] or [`ChunkProof`]: The bytes, with ETag and Slipring-Root.
/// - 206: The range.
/// - 304: The client has this blob.
/// - 404: No such blob.
/// - 412: The blob has another entity tag.
/// - 416: The range begins beyond the end.
/// - 500: Too many shards are lost.
/// - 503: Too many nodes are down.
///
/// # Parameters of all methods
/// - Path `bucket`: A bucket of blobs. The first upload to the bucket blobs creates it.
/// - Path `key`: The name: 1 to 1024 bytes, which may include slashes; any byte may be a %-escape.
///   `{ maxLength = 1024 }`
/// - Query `key_encoding`: The encoding of names. `{ enum = ["text", "base64"], default = "text" }`
pub(super) async fn get(
    State(node): State<Node>,
    (method, path): (Method, KeyPath),
    Parameters(query): Parameters<ReadQuery>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let bucket = find(&node, &path.bucket, Right::Read)?.ok_or_else(|| missing(&path))?;
    let blob = bucket.open(path.key).await.map_err(failure)?.ok_or_else(no_blob)?;
    let has_tag =
        |tags: &str| tags.split(',').any(|tag| ["*", &blob.info.attributes.etag].contains(&unquoted(tag)));
    if text(&headers, header::IF_MATCH).is_some_and(|tags| !has_tag(tags)) {
        return Err(failure(BlobError::Condition));
    }
    if text(&headers, header::IF_NONE_MATCH).is_some_and(has_tag) {
        return Ok((StatusCode::NOT_MODIFIED, identity(&blob.info)).into_response());
    }
    if query.extents {
        return Ok((
            identity(&blob.info),
            Json(ExtentList { root: blob.info.root, extents: blob.extents() }),
        )
            .into_response());
    }
    if let Some(chunk) = query.chunk {
        let sample = blob.sample(query.extent.unwrap_or(0), chunk).await.map_err(failure)?;
        return Ok(Json(ChunkProof {
            hashes: base64::encode(&sample.hashes),
            chunk: base64::encode(&sample.chunk),
        })
        .into_response());
    }
    let range =
        text(&headers, header::RANGE).filter(|_| text(&headers, header::IF_RANGE).is_none_or(has_tag));
    let (size, mut answer) = (blob.info.bytes, identity(&blob.info));
    let (status, range) = match range.map_or(Wanted::Whole, |range| Wanted::of(range, size)) {
        Wanted::Whole => (StatusCode::OK, 0..size),
        Wanted::Part(range) => {
            add(
                &mut answer,
                header::CONTENT_RANGE,
                &format!("bytes {}-{}/{size}", range.start, range.end - 1),
            );
            (StatusCode::PARTIAL_CONTENT, range)
        }
        Wanted::Beyond => {
            let message = format!("the range begins beyond the end of the blob, which has {size} bytes");
            let refusal = Failure::new(StatusCode::RANGE_NOT_SATISFIABLE, "invalid", message);
            return Ok(([(header::CONTENT_RANGE, format!("bytes */{size}"))], refusal).into_response());
        }
    };
    let kind = blob.info.attributes.headers.get(header::CONTENT_TYPE.as_str());
    add(&mut answer, header::CONTENT_TYPE, kind.map_or("application/octet-stream", String::as_str));
    add(&mut answer, header::CONTENT_LENGTH, &(range.end - range.start).to_string());
    add(&mut answer, header::ACCEPT_RANGES, "bytes");
    // A blob may be a page, and must not run with the login of the dashboard.
    add(&mut answer, header::CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'");
    Ok((status, answer, stream(&blob, if method == Method::HEAD { 0..0 } else { range }).await?)
        .into_response())
}

/// A failure of the first bytes becomes the status. A later one breaks the connection, so the client sees a short body.
async fn stream(blob: &Blob, range: Range<u64>) -> Result<Body, Failure> {
    let mut reader = blob.read(range);
    let first = reader.next().await.map_err(failure)?;
    let rest = futures::stream::try_unfold(reader, |mut reader| async {
        let next = reader
            .next()
            .await
            .inspect_err(|error| slipring_tasks::warn_limited!(%error, "a download is cut"))?;
        Ok::<_, BlobError>(next.map(|bytes| (bytes, reader)))
    });
    Ok(Body::from_stream(futures::stream::iter(first.map(Ok)).chain(rest)))
}

fn condition(headers: &HeaderMap) -> Result<Condition, Failure> {
    match (text(headers, header::IF_MATCH), text(headers, header::IF_NONE_MATCH)) {
        (None, None) => Ok(Condition::None),
        (Some(tag), None) => Ok(Condition::Etag(unquoted(tag).to_owned())),
        (None, Some("*")) => Ok(Condition::Absent),
        _ => Err(Failure::invalid("a change takes If-Match with one entity tag, or If-None-Match: *")),
    }
}

fn identity(info: &Info) -> HeaderMap {
    let mut headers = HeaderMap::new();
    add(&mut headers, header::ETAG, &format!("\"{}\"", info.attributes.etag));
    add(&mut headers, HeaderName::from_static("slipring-root"), &info.root.to_string());
    headers
}

/// A program may have stored text that no header can have. It is left out.
fn add(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    headers.extend(HeaderValue::from_str(value).ok().map(|value| (name, value)));
}

/// A value that is no text counts as empty, so that it matches no tag.
fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

fn unquoted(tag: &str) -> &str {
    tag.trim().trim_matches('"')
}

fn missing(path: &KeyPath) -> Failure {
    if path.bucket == DEFAULT_BUCKET { no_blob() } else { no_bucket() }
}

fn no_blob() -> Failure {
    Failure::not_found("no blob has this name")
}
