//! The operations that read one object.
//!
//! Invariant: a response that fails halfway ends its connection before its length, so no client takes it for whole.

use std::ops::Range;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::StatusCode;
use slipring_blobs::{Blob, Info, Reader};

use crate::call::{Access, Call, no_key};
use crate::conditions::Version;
use crate::error::{Code, Result};
use crate::response::Response;
use crate::text::http_time;
use crate::xml::Document;
use crate::{metadata, metrics, range};

/// Answers `GET`, or `HEAD` if there is no body.
pub(crate) async fn get(call: Call<'_>, has_body: bool) -> Result<Response> {
    let blob = open(&call).await?;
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
    let part = selected(&call, &blob.info)?;
    let response = match &part {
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
        .with_all(overrides(&call)?)
        .with("content-length", (range.end - range.start).to_string());
    Ok(if has_body { response.with_body(body(blob.read(range), call.access).await?) } else { response })
}

/// No object has tags. The AWS CLI asks for them before it copies a large object.
pub(crate) async fn tags(call: Call<'_>) -> Result<Response> {
    open(&call).await?;
    let mut document = Document::new("Tagging");
    document.field("TagSet", "");
    Ok(document.into())
}

pub(crate) fn version(info: &Info) -> Version<'_> {
    Version { etag: &info.attributes.etag, time_ms: info.modified_ms }
}

async fn open(call: &Call<'_>) -> Result<Blob> {
    call.bucket()?.open(call.key()).await?.ok_or_else(no_key)
}

/// The bytes that the request selects. A reader sees each object as one part.
fn selected(call: &Call<'_>, info: &Info) -> Result<Option<Range<u64>>> {
    match (call.header("range"), call.target.number::<u32>("partNumber")?) {
        (Some(_), Some(_)) => {
            Err(Code::InvalidRequest.because("a request can have a range or a part number, but not both"))
        }
        (Some(text), None) if version(info).fits_range(&call.headers) => range::of_read(text, info.bytes),
        (_, None) => Ok(None),
        (None, Some(1)) => Ok(Some(0..info.bytes).filter(|all| !all.is_empty())),
        (None, Some(_)) => {
            Err(Code::InvalidPartNumber.because("the first part has the whole object; read it by ranges"))
        }
    }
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
