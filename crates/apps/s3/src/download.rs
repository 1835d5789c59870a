//! The operations that read one object.
//!
//! Invariant: a response that fails halfway ends its connection before its length, so no client takes it for whole.

use std::ops::Range;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::StatusCode;
use slipring_blobs::{Blob, Info, Lifecycle, Reader};

use crate::call::{Access, Call, no_key};
use crate::conditions::Version;
use crate::error::{Code, Result};
use crate::response::Response;
use crate::text::{escape_parameter, http_time};
use crate::{metadata, metrics, parts, range};

/// Answers `GET`, or `HEAD` if there is no body.
pub(crate) async fn get(call: Call<'_>, has_body: bool) -> Result<Response> {
    // The rules cost a second read of the catalog, which a download does without.
    let rules = async { Ok(if has_body { Lifecycle::default() } else { call.bucket()?.lifecycle().await? }) };
    let (blob, rules) = tokio::try_join!(open(&call), rules)?;
    let Info { attributes, bytes: size, modified_ms, .. } = &blob.info;
    let identified =
        |status| Response::new(status).with_etag(attributes).with("last-modified", http_time(*modified_ms));
    if !version(&blob.info).is_wanted(&call.headers, "")? {
        let of_caches = attributes
            .headers
            .iter()
            .filter(|(name, _)| ["cache-control", "expires"].contains(&name.as_str()));
        return Ok(identified(StatusCode::NOT_MODIFIED).with_all(of_caches));
    }
    let part_sizes = if call.target.has("partNumber") { part_sizes(&blob) } else { None };
    let part = selected(&call, &blob.info, part_sizes.as_deref())?;
    let tag_count = Some(attributes.tags().len()).filter(|count| *count > 0);
    let response = match &part {
        // Content-Range cannot describe an empty part.
        Some(range) if range.is_empty() => identified(StatusCode::OK),
        // A client would compare the checksum of the whole object with the bytes of the range.
        Some(Range { start, end }) => identified(StatusCode::PARTIAL_CONTENT)
            .with("content-range", format!("bytes {start}-{}/{size}", end - 1)),
        None if call.header("x-amz-checksum-mode") == Some("ENABLED") => {
            identified(StatusCode::OK).with_checksum(attributes)
        }
        None => identified(StatusCode::OK),
    };
    let range = part.unwrap_or(0..*size);
    let response = response
        .with_all([("accept-ranges", "bytes"), ("content-type", "application/octet-stream")])
        .with_all(metadata::described(&attributes.headers))
        .with_all(part_sizes.map(|sizes| ("x-amz-mp-parts-count", sizes.len().to_string())))
        .with_all(tag_count.map(|count| ("x-amz-tagging-count", count.to_string())))
        .with_all(expiration(&rules, &call.target.key, &blob.info))
        .with_all(overrides(&call)?)
        .with("content-length", (range.end - range.start).to_string());
    Ok(if has_body { response.with_body(body(blob.read(range), call.access).await?) } else { response })
}

pub(crate) fn version(info: &Info) -> Version<'_> {
    Version { etag: &info.attributes.etag, time_ms: info.modified_ms }
}

pub(crate) async fn open(call: &Call<'_>) -> Result<Blob> {
    call.bucket()?.open(call.key()).await?.ok_or_else(no_key)
}

/// The size of each part, if the object was uploaded in parts.
pub(crate) fn part_sizes(blob: &Blob) -> Option<Vec<u64>> {
    let extents: Vec<_> = blob.extents().iter().map(|extent| extent.bytes).collect();
    parts::sizes(&blob.info.attributes, &extents)
}

/// The bytes that the request selects. An object without parts counts as one part.
fn selected(call: &Call<'_>, info: &Info, part_sizes: Option<&[u64]>) -> Result<Option<Range<u64>>> {
    match (call.header("range"), call.target.number::<usize>("partNumber")?) {
        (Some(_), Some(_)) => {
            Err(Code::InvalidRequest.because("a request can have a range or a part number, but not both"))
        }
        (Some(text), None) if version(info).fits_range(&call.headers) => range::of_read(text, info.bytes),
        (_, None) => Ok(None),
        (None, Some(number)) => {
            let sizes = part_sizes.unwrap_or(std::slice::from_ref(&info.bytes));
            let missing =
                || Code::InvalidPartNumber.because(format!("the object has the parts 1 to {}", sizes.len()));
            let (size, earlier) = sizes.get(..number).and_then(<[u64]>::split_last).ok_or_else(missing)?;
            let start: u64 = earlier.iter().sum();
            Ok(Some(start..start + size))
        }
    }
}

/// The header that says when a lifecycle rule deletes the object.
fn expiration(rules: &Lifecycle, key: &str, info: &Info) -> Option<(&'static str, String)> {
    let (at_ms, id) = rules.expiry(key.as_bytes(), info)?;
    Some((
        "x-amz-expiration",
        format!("expiry-date=\"{}\", rule-id=\"{}\"", http_time(at_ms), escape_parameter(id)),
    ))
}

/// The headers that the URL sets. Without a signature, a link could make a browser run any object as a page.
fn overrides<'c>(call: &'c Call<'_>) -> Result<Vec<(&'static str, &'c str)>> {
    let of = |name| Some((name, call.target.get(&format!("response-{name}"))?));
    let headers: Vec<_> = metadata::OF_HTTP.into_iter().filter_map(of).collect();
    if call.access.caller.is_anonymous() && !headers.is_empty() {
        return Err(Code::InvalidRequest.because("the parameters response-… need a signed request"));
    }
    Ok(headers)
}

/// The first bytes are read before the head is sent, so that the client gets the reason of the usual failures.
async fn body(mut reader: Reader, access: Access) -> Result<Body> {
    let first = reader.next().await?;
    let rest = stream::try_unfold((reader, access), |(mut reader, mut access)| async move {
        match next(&mut reader, &mut access).await {
            Ok(bytes) => Ok(bytes.map(|bytes| (bytes, (reader, access)))),
            Err(error) => {
                metrics::note(&error, format_args!("the rest of a GET from {}", access.caller.address()));
                Err(std::io::Error::other(error.message.into_owned()))
            }
        }
    });
    Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)))
}

async fn next(reader: &mut Reader, access: &mut Access) -> Result<Option<Bytes>> {
    access.check()?;
    Ok(reader.next().await?)
}
