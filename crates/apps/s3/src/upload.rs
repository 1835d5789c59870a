//! The operations that write one object, and the two sources of its data: the request, or another object.
//!
//! Invariant: a writer is finished only after all checks. An error drops it, which leaves nothing.

use std::ops::Range;

use slipring_blobs::{BLOB_BYTES_MAX, Blob, BlobError, Info, Writer};

use crate::call::{Call, no_key};
use crate::checksum::{ALGORITHM, Algorithm};
use crate::download::version;
use crate::error::{Code, Error, Result};
use crate::operation::COPY_SOURCE;
use crate::payload::{Claims, Digester, Digests, Payload};
use crate::response::{Response, add_digests};
use crate::target::Target;
use crate::text::xml_time;
use crate::xml::Document;
use crate::{conditions, metadata, tags};

pub(crate) async fn put(mut call: Call<'_>) -> Result<Response> {
    let mut writer = call.bucket()?.writer(call.key())?;
    let headers = metadata::with_tags(metadata::read(&call.headers)?, tags::in_headers(&call.headers)?)?;
    let condition = call.condition()?;
    let digests = receive(&mut call, None, &mut writer).await?;
    let info = writer.finish(metadata::attributes(headers, &digests), condition).await?;
    Ok(Response::ok().with_etag(&info.attributes).with_checksum(&info.attributes))
}

pub(crate) async fn copy(mut call: Call<'_>) -> Result<Response> {
    let (mut writer, condition) = (call.bucket()?.writer(call.key())?, call.condition()?);
    let (named, source) = open_source(&call).await?;
    let wanted = call.header(ALGORITHM).map(Algorithm::named).transpose()?;
    let is_same = (&named.bucket, &named.key) == (&call.target.bucket, &call.target.key);
    let headers = match call.header("x-amz-metadata-directive") {
        Some("REPLACE") => metadata::read(&call.headers)?,
        None | Some("COPY") if is_same && wanted.is_none() => {
            return Err(
                Code::InvalidRequest.because("a copy of an object onto itself must replace its metadata")
            );
        }
        None | Some("COPY") => metadata::described(&source.info.attributes.headers),
        Some(_) => {
            return Err(Code::InvalidArgument.because("x-amz-metadata-directive must be COPY or REPLACE"));
        }
    };
    let tags = match call.header("x-amz-tagging-directive") {
        Some("REPLACE") => tags::in_headers(&call.headers)?,
        None | Some("COPY") => source.info.attributes.tags(),
        Some(_) => {
            return Err(Code::InvalidArgument.because("x-amz-tagging-directive must be COPY or REPLACE"));
        }
    };
    let headers = metadata::with_tags(headers, tags)?;
    let algorithm = wanted.or(metadata::checksum(&source.info.attributes).map(|(algorithm, _)| algorithm));
    let digests = transfer(&mut call, (&source, 0..source.info.bytes), algorithm, &mut writer).await?;
    Ok(copied("CopyObjectResult", &writer.finish(metadata::attributes(headers, &digests), condition).await?))
}

/// Writes the data of the request, and checks it. `required` is the checksum that the data must get.
pub(crate) async fn receive(
    call: &mut Call<'_>,
    required: Option<Algorithm>,
    writer: &mut Writer,
) -> Result<Digests> {
    let mut claims = Claims::read(&call.headers)?;
    if claims.size.is_some_and(|size| size > BLOB_BYTES_MAX) {
        return Err(BlobError::TooLarge.into());
    }
    if let Some(required) =
        required.filter(|required| *claims.algorithm.get_or_insert(*required) != *required)
    {
        return Err(Code::InvalidRequest
            .because(format!("each part of this upload needs the checksum {}", required.name())));
    }
    let mut payload = Payload::new(call.body, claims, call.signer.take())?;
    while let Some(data) = payload.next().await? {
        call.access.check()?;
        writer.write(data).await?;
    }
    call.access.check()?;
    payload.finish()
}

/// The name and the object that the request copies, if it meets the conditions.
pub(crate) async fn open_source(call: &Call<'_>) -> Result<(Target, Blob)> {
    let text = call.header(COPY_SOURCE).unwrap_or_default();
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let named = Target::read(path, query)?;
    if named.key.is_empty() {
        return Err(Code::InvalidArgument.because("x-amz-copy-source must be BUCKET/KEY"));
    }
    if named.get("versionId").is_some_and(|id| id != "null") {
        return Err(Error::lacking("versions of objects"));
    }
    let source = call.bucket_named(&named.bucket)?.open(named.key.clone()).await?.ok_or_else(no_key)?;
    let is_wanted = version(&source.info).is_wanted(&call.headers, "x-amz-copy-source-")?;
    if is_wanted { Ok((named, source)) } else { Err(conditions::failed()) }
}

/// Writes a range of another object.
pub(crate) async fn transfer(
    call: &mut Call<'_>,
    (source, range): (&Blob, Range<u64>),
    algorithm: Option<Algorithm>,
    writer: &mut Writer,
) -> Result<Digests> {
    let (mut reader, mut digester) = (source.read(range), Digester::new(algorithm));
    while let Some(data) = reader.next().await? {
        digester.update(&data);
        writer.write(data).await?;
        call.access.check()?;
    }
    Ok(digester.finish())
}

/// The response to a copy.
pub(crate) fn copied(root: &'static str, info: &Info) -> Response {
    let mut document = Document::new(root);
    add_digests(document.field("LastModified", xml_time(info.modified_ms)), &info.attributes);
    document.into()
}
