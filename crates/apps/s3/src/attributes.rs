//! The operations on what describes an object: its tags, and `GetObjectAttributes`.

use http::StatusCode;
use slipring_blobs::{LIST_MAX, Tags};

use crate::call::{Call, SETTING_BYTES_MAX};
use crate::download::{open, part_sizes, version};
use crate::error::{Code, Result};
use crate::metadata;
use crate::response::{Response, checksum_type};
use crate::tags::{self, OBJECT_TAGS_MAX};
use crate::text::{http_time, number};
use crate::xml::Document;

const ATTRIBUTES: [&str; 5] = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];

pub(crate) async fn get_tags(call: Call<'_>) -> Result<Response> {
    Ok(tags::document(&open(&call).await?.info.attributes.tags()).into())
}

pub(crate) async fn put_tags(mut call: Call<'_>) -> Result<Response> {
    let bucket = call.bucket()?;
    let tags = call.document(SETTING_BYTES_MAX, |document| tags::read(document, OBJECT_TAGS_MAX)).await?;
    bucket.set_tags(call.key(), tags).await?;
    Ok(Response::ok())
}

pub(crate) async fn delete_tags(call: Call<'_>) -> Result<Response> {
    call.bucket()?.set_tags(call.key(), Tags::new()).await?;
    Ok(Response::new(StatusCode::NO_CONTENT))
}

pub(crate) async fn get(call: Call<'_>) -> Result<Response> {
    let lists = call.headers.get_all("x-amz-object-attributes").iter();
    let wanted: Vec<_> =
        lists.flat_map(|list| list.to_str().unwrap_or_default().split(',')).map(str::trim).collect();
    if wanted.is_empty() || !wanted.iter().all(|name| ATTRIBUTES.contains(name)) {
        let message = format!("x-amz-object-attributes must name some of {}", ATTRIBUTES.join(", "));
        return Err(Code::InvalidArgument.because(message));
    }
    let blob = open(&call).await?;
    let info = &blob.info;
    if !version(info).is_wanted(&call.headers, "")? {
        return Ok(Response::new(StatusCode::NOT_MODIFIED));
    }
    let mut document = Document::new("GetObjectAttributesResponse");
    // Unlike all other responses, this one has an ETag without quotes, and a checksum without the number of parts.
    document.optional("ETag", wanted.contains(&"ETag").then_some(&info.attributes.etag));
    if wanted.contains(&"Checksum")
        && let Some((algorithm, text)) = metadata::checksum(&info.attributes)
    {
        document.group("Checksum", |checksum| {
            checksum
                .optional(&algorithm.element(), text.split('-').next())
                .field("ChecksumType", checksum_type(text));
        });
    }
    if wanted.contains(&"ObjectParts")
        && let Some(sizes) = part_sizes(&blob)
    {
        add_parts(&mut document, &call, &sizes)?;
    }
    document.optional("StorageClass", wanted.contains(&"StorageClass").then_some("STANDARD"));
    document.optional("ObjectSize", wanted.contains(&"ObjectSize").then_some(info.bytes));
    Ok(Response::from(document).with("last-modified", http_time(info.modified_ms)))
}

fn add_parts(document: &mut Document, call: &Call<'_>, sizes: &[u64]) -> Result<()> {
    let number_in = |name: &str| {
        let wrong = || Code::InvalidArgument.because(format!("{name} must be a number"));
        call.header(name).map(|text| number::<usize>(text).ok_or_else(wrong)).transpose()
    };
    let after = number_in("x-amz-part-number-marker")?.unwrap_or(0);
    let count_max = number_in("x-amz-max-parts")?.unwrap_or(LIST_MAX).min(LIST_MAX);
    let last = after.saturating_add(count_max).min(sizes.len());
    document.group("ObjectParts", |parts| {
        parts
            .field("PartsCount", sizes.len())
            .field("PartNumberMarker", after)
            .field("NextPartNumberMarker", last);
        parts.field("MaxParts", count_max).field("IsTruncated", count_max > 0 && last < sizes.len());
        for (index, size) in sizes.iter().enumerate().take(last).skip(after) {
            parts.group("Part", |part| _ = part.field("PartNumber", index + 1).field("Size", size));
        }
    });
    Ok(())
}
