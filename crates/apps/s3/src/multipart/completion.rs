//! The end of an upload in parts: the checks of its parts, and the ETag and the checksum of its object.
//!
//! A part may be replaced after these checks. The blobs compare each ETag again, in the step that makes the object.

use md5::{Digest, Md5};
use slipring_blobs::{Attributes, BlobBucket, BlobError, Info, PARTS_MAX, Part, Upload};

use super::{algorithm_of, parts_after, upload_id};
use crate::call::Call;
use crate::checksum::{Algorithm, COMPOSITE, Checksum, TYPE};
use crate::conditions::unquoted;
use crate::error::{Code, Result};
use crate::metadata;
use crate::parts::{EXTENT_RUNS, UPLOAD, extent_runs};
use crate::payload::other_checksum;
use crate::response::{Response, add_digests, checksum_type};
use crate::text::number;
use crate::xml::{Document, Element, malformed};

/// A part as the client names it.
struct Named {
    number: u32,
    etag: String,
    checksum: Option<Checksum>,
}

pub(crate) async fn complete(mut call: Call<'_>) -> Result<Response> {
    let (bucket, id, condition) = (call.bucket()?, upload_id(&call)?, call.condition()?);
    // Here the header has the checksum of the object, and not that of the body.
    let claimed = Checksum::find(&call.headers)?.map(|(algorithm, text)| (algorithm, text.to_owned()));
    if let Some((algorithm, _)) = &claimed {
        call.headers.remove(algorithm.header());
    }
    let named = call.xml("CompleteMultipartUpload", read).await?;
    let etag = etag_of(&named);
    let completing = async {
        let (upload, stored) = parts_after(&call, &bucket, 0, PARTS_MAX as usize).await?;
        let selected = select(&named, &stored)?;
        let extent_counts: Vec<_> = selected.iter().map(|part| part.written.extents.len()).collect();
        let parts: Vec<_> = selected.iter().map(|part| &part.info).collect();
        check_size(&call, &parts)?;
        let mut headers = metadata::described(&upload.attributes.headers);
        headers.extend(checksum_of(&upload, &parts, claimed)?);
        headers.insert(UPLOAD.to_owned(), id.to_string());
        headers.extend(extent_runs(&extent_counts).map(|runs| (EXTENT_RUNS.to_owned(), runs)));
        let attributes = Attributes { etag: etag.clone(), headers }.with_tags(upload.attributes.tags());
        let etags = named.iter().map(|part| (part.number, part.etag.clone())).collect();
        Result::Ok(bucket.complete((call.key(), id), etags, attributes, condition).await?)
    };
    let info = match completing.await {
        Err(error) if error.code == Code::NoSuchUpload => {
            earlier(&call, &bucket, &etag).await?.ok_or(error)?
        }
        done => done?,
    };
    let mut document = Document::new("CompleteMultipartUploadResult");
    document.field("Location", call.url());
    add_digests(
        document.field("Bucket", &call.target.bucket).field("Key", &call.target.key),
        &info.attributes,
    );
    document
        .optional("ChecksumType", metadata::checksum(&info.attributes).map(|(_, text)| checksum_type(text)));
    Ok(document.into())
}

/// The object that an earlier request has made of this upload. Clients repeat a request if its response is lost.
async fn earlier(call: &Call<'_>, bucket: &BlobBucket, etag: &str) -> Result<Option<Info>> {
    let id = upload_id(call)?.to_string();
    let is_own =
        |info: &Info| info.attributes.etag == etag && info.attributes.headers.get(UPLOAD) == Some(&id);
    match bucket.open(call.key()).await.map_err(crate::error::Error::from) {
        Err(error) if error.code == Code::AccessDenied => Ok(None),
        found => Ok(found?.map(|blob| blob.info).filter(is_own)),
    }
}

fn read(request: &Element) -> Result<Vec<Named>> {
    if !(1..=PARTS_MAX as usize).contains(&request.all("Part").count()) {
        return Err(malformed(&format!("it must name 1 to {PARTS_MAX} parts")));
    }
    let elements = Algorithm::ALL.map(|algorithm| (algorithm, algorithm.element()));
    let parts = request.all("Part").map(|part| {
        let named = part.field("PartNumber").and_then(|text| number(text.trim())).zip(part.field("ETag"));
        let (number, etag) = named.ok_or_else(|| malformed("each part needs a PartNumber and an ETag"))?;
        let checksum = elements.iter().find_map(|(algorithm, element)| {
            part.field(element).filter(|text| !text.is_empty()).map(|text| Checksum::read(*algorithm, text))
        });
        Ok(Named { number, etag: unquoted(etag).to_owned(), checksum: checksum.transpose()? })
    });
    let parts: Vec<Named> = parts.collect::<Result<_>>()?;
    if !parts.is_sorted_by(|one, next| one.number < next.number) {
        return Err(Code::InvalidPartOrder.because("the numbers of the parts must rise"));
    }
    Ok(parts)
}

/// The stored part for each named one.
fn select<'p>(named: &[Named], stored: &'p [Part]) -> Result<Vec<&'p Part>> {
    let parts = named.iter().map(|Named { number, etag, checksum }| {
        let index = stored.binary_search_by_key(number, |part| part.number).ok();
        let part = index.and_then(|index| stored.get(index));
        let part = part.filter(|part| part.info.attributes.etag == *etag).ok_or(BlobError::Part(*number))?;
        if checksum
            .as_ref()
            .is_some_and(|claimed| stored_checksum(&part.info, claimed.algorithm).as_ref() != Some(claimed))
        {
            return Err(
                Code::InvalidPart.because(format!("part {number} has another checksum; nothing was changed"))
            );
        }
        Ok(part)
    });
    parts.collect()
}

fn check_size(call: &Call<'_>, parts: &[&Info]) -> Result<()> {
    let size: u64 = parts.iter().map(|part| part.bytes).sum();
    if call.header("x-amz-mp-object-size").is_some_and(|claimed| number(claimed) != Some(size)) {
        return Err(
            Code::InvalidRequest.because(format!("the parts have {size} bytes, unlike x-amz-mp-object-size"))
        );
    }
    Ok(())
}

/// The MD5 of the MD5s of the parts, and their number.
fn etag_of(parts: &[Named]) -> String {
    let mut md5 = Md5::new();
    for part in parts {
        // A part from another port has no MD5.
        md5.update(hex::decode(&part.etag).unwrap_or_else(|_| part.etag.clone().into_bytes()));
    }
    format!("{}-{}", hex::encode(md5.finalize()), parts.len())
}

/// The header with the checksum of the object, if the client has asked for one or sent one.
fn checksum_of(
    upload: &Upload,
    parts: &[&Info],
    claimed: Option<(Algorithm, String)>,
) -> Result<Option<(String, String)>> {
    let Some(algorithm) = algorithm_of(upload)?.or(claimed.as_ref().map(|(algorithm, _)| *algorithm)) else {
        return Ok(None);
    };
    let checksums: Option<Vec<_>> = parts.iter().map(|part| stored_checksum(part, algorithm)).collect();
    let lacking =
        || Code::InvalidRequest.because(format!("each part needs the checksum {}", algorithm.name()));
    let checksums = checksums.ok_or_else(lacking)?;
    let kind = upload
        .attributes
        .headers
        .get(TYPE)
        .map(String::as_str)
        .or(claimed.as_ref().map(|(_, text)| checksum_type(text)));
    let sized = checksums.iter().zip(parts).map(|(checksum, part)| (checksum, part.bytes));
    let text = match (kind != Some(COMPOSITE)).then(|| Checksum::of_whole(algorithm, sized)).flatten() {
        Some(whole) => whole.text(),
        None => format!("{}-{}", Checksum::of_checksums(algorithm, checksums.iter()).text(), parts.len()),
    };
    // A client may leave the number of parts out.
    if claimed.is_some_and(|(own, value)| {
        own != algorithm || value != text && text.split('-').next() != Some(&value)
    }) {
        return Err(other_checksum(algorithm));
    }
    Ok(Some((algorithm.header(), text)))
}

fn stored_checksum(part: &Info, algorithm: Algorithm) -> Option<Checksum> {
    Checksum::read(algorithm, part.attributes.headers.get(&algorithm.header())?).ok()
}
