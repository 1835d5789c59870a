//! The operations of an upload in parts. Unlike in S3, a part may have any size.

mod completion;

use http::StatusCode;
use slipring_blobs::{
    Attributes, BlobBucket, BlobError, Condition, LIST_MAX, PARTS_MAX, Part, Upload, UploadId, Writer,
};

use crate::call::Call;
use crate::checksum::{ALGORITHM, Algorithm, COMPOSITE, FULL_OBJECT, TYPE};
use crate::error::{Code, Result};
use crate::metadata::{self, Stored};
use crate::response::{Response, add_digests, add_owner};
use crate::text::xml_time;
use crate::xml::Document;
use crate::{range, tags, upload};

pub(crate) use completion::complete;

pub(crate) async fn create(call: Call<'_>) -> Result<Response> {
    let bucket = call.bucket()?;
    let mut headers = metadata::with_tags(metadata::read(&call.headers)?, tags::in_headers(&call.headers)?)?;
    let mut of_checksum = Vec::new();
    if let Some(algorithm) = call.header(ALGORITHM).map(Algorithm::named).transpose()? {
        let kind = match (call.header(TYPE), algorithm) {
            (None | Some(FULL_OBJECT), Algorithm::Crc64Nvme) => FULL_OBJECT,
            (None | Some(COMPOSITE), _) => COMPOSITE,
            (Some(FULL_OBJECT), _) if algorithm.is_crc() => FULL_OBJECT,
            _ => {
                return Err(Code::InvalidRequest
                    .because("x-amz-checksum-type must be COMPOSITE, or FULL_OBJECT with a CRC"));
            }
        };
        of_checksum = vec![(ALGORITHM, algorithm.name()), (TYPE, kind)];
    }
    headers.extend(of_checksum.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    let id = bucket.begin_upload(call.key(), Attributes { etag: String::new(), headers }).await?;
    let mut document = Document::new("InitiateMultipartUploadResult");
    document.field("Bucket", &call.target.bucket).field("Key", &call.target.key).field("UploadId", id);
    Ok(Response::from(document).with_all(of_checksum))
}

pub(crate) async fn put_part(mut call: Call<'_>) -> Result<Response> {
    let (mut writer, algorithm) = begin_part(&call).await?;
    let digests = upload::receive(&mut call, algorithm, &mut writer).await?;
    let info = writer.finish(metadata::attributes(Stored::new(), &digests), Condition::None).await?;
    let checksum = metadata::checksum(&info.attributes).map(|(algorithm, text)| (algorithm.header(), text));
    Ok(Response::ok().with_etag(&info.attributes).with_all(checksum))
}

pub(crate) async fn copy_part(mut call: Call<'_>) -> Result<Response> {
    let (mut writer, algorithm) = begin_part(&call).await?;
    let (_, source) = upload::open_source(&call).await?;
    let range = call.header("x-amz-copy-source-range").map(|text| range::of_copy(text, source.info.bytes));
    let range = range.transpose()?.unwrap_or(0..source.info.bytes);
    let digests = upload::transfer(&mut call, (&source, range), algorithm, &mut writer).await?;
    let info = writer.finish(metadata::attributes(Stored::new(), &digests), Condition::None).await?;
    Ok(upload::copied("CopyPartResult", &info))
}

pub(crate) async fn list_parts(call: Call<'_>) -> Result<Response> {
    let (target, bucket) = (&call.target, call.bucket()?);
    let after: u32 = target.number("part-number-marker")?.unwrap_or(0);
    let count_max = target.number("max-parts")?.unwrap_or(LIST_MAX).min(LIST_MAX);
    let (upload, mut parts) = parts_after(&call, &bucket, after, count_max + 1).await?;
    let has_more = parts.len() > count_max && count_max > 0;
    parts.truncate(count_max);
    let mut document = Document::new("ListPartsResult");
    document.field("Bucket", &target.bucket).field("Key", &target.key).field("UploadId", upload.id);
    document
        .field("PartNumberMarker", after)
        .field("NextPartNumberMarker", parts.last().map_or(after, |part| part.number));
    document.field("MaxParts", count_max).field("IsTruncated", has_more).field("StorageClass", "STANDARD");
    let stored = |name: &str| upload.attributes.headers.get(name);
    document.optional("ChecksumAlgorithm", stored(ALGORITHM)).optional("ChecksumType", stored(TYPE));
    add_owner(&mut document, "Initiator");
    add_owner(&mut document, "Owner");
    for Part { number, info, .. } in &parts {
        document.group("Part", |part| {
            part.field("PartNumber", number)
                .field("LastModified", xml_time(info.modified_ms))
                .field("Size", info.bytes);
            add_digests(part, &info.attributes);
        });
    }
    Ok(document.into())
}

pub(crate) async fn abort(call: Call<'_>) -> Result<Response> {
    call.bucket()?.abort(call.key(), upload_id(&call)?).await?;
    Ok(Response::new(StatusCode::NO_CONTENT))
}

/// The writer of the part, and the checksum that the parts of its upload have.
async fn begin_part(call: &Call<'_>) -> Result<(Writer, Option<Algorithm>)> {
    let number = call.target.number("partNumber")?.filter(|number| (1..=PARTS_MAX).contains(number));
    let number = number
        .ok_or_else(|| Code::InvalidArgument.because(format!("partNumber must be 1 to {PARTS_MAX}")))?;
    let (bucket, id) = (call.bucket()?, upload_id(call)?);
    let (writer, (upload, _)) =
        tokio::try_join!(bucket.part_writer(call.key(), id, number), bucket.parts(call.key(), id, 0, 0))?;
    Ok((writer, algorithm_of(&upload)?))
}

/// The upload, and up to `count` of its parts after a number.
async fn parts_after(
    call: &Call<'_>,
    bucket: &BlobBucket,
    after: u32,
    count: usize,
) -> Result<(Upload, Vec<Part>)> {
    let mut parts = Vec::<Part>::new();
    loop {
        let from = parts.last().map_or(after, |last| last.number).saturating_add(1);
        let (upload, page) = bucket.parts(call.key(), upload_id(call)?, from, count - parts.len()).await?;
        let is_last = page.is_empty();
        parts.extend(page);
        if is_last || parts.len() >= count {
            return Ok((upload, parts));
        }
    }
}

fn upload_id(call: &Call<'_>) -> Result<UploadId> {
    Ok(call.target.get("uploadId").and_then(|id| id.parse().ok()).ok_or(BlobError::NoUpload)?)
}

fn algorithm_of(upload: &Upload) -> Result<Option<Algorithm>> {
    upload.attributes.headers.get(ALGORITHM).map(|name| Algorithm::named(name)).transpose()
}
