//! The lists of a bucket's objects and of its open uploads.
//!
//! With a delimiter, all keys that are equal up to it form one **folder**, which S3 calls a common prefix. A page continues
//! after the last key or folder of the page before it. A name that is not UTF-8 is no key of S3, so it is left out.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use slipring_blobs::{BlobBucket, Info, LIST_MAX, UploadId};

use crate::call::Call;
use crate::error::{Code, Result};
use crate::metadata;
use crate::response::{Response, add_owner, checksum_type, quoted};
use crate::target::Target;
use crate::text::{escape_path, xml_time};
use crate::xml::Document;

/// The names of the next read after a folder was skipped. More large folders may follow, and most of their names are unused.
const AFTER_FOLDER_COUNT: usize = 16;

/// The parameters that all lists have.
struct Selection<'t> {
    prefix: &'t str,
    delimiter: Option<&'t str>,
    count_max: usize,
    is_escaped: bool,
}

/// Keys with their objects, and folders, in their order.
type Entries = Vec<(String, Option<Info>)>;

pub(crate) async fn objects(call: Call<'_>, is_v2: bool) -> Result<Response> {
    let (target, selection) = (&call.target, Selection::read(&call.target, "max-keys")?);
    let given = target.get(if is_v2 { "start-after" } else { "marker" });
    let token = target.get("continuation-token").filter(|token| is_v2 && !token.is_empty());
    let after = token.map(read_token).transpose()?;
    let mut entries =
        selection.collect(&call.bucket()?, after.as_deref().or(given).unwrap_or_default()).await?;
    let has_more = selection.cut(&mut entries);
    let last = entries.last().filter(|_| has_more).map(|(name, _)| name.as_str());
    let mut document = Document::new("ListBucketResult");
    selection.describe(document.field("Name", &target.bucket), "MaxKeys", has_more);
    if is_v2 {
        document
            .field("KeyCount", entries.len())
            .optional("StartAfter", given.map(|name| selection.shown(name)));
        document.optional("ContinuationToken", token);
        document.optional("NextContinuationToken", last.map(|name| URL_SAFE_NO_PAD.encode(name)));
    } else {
        document.field("Marker", selection.shown(given.unwrap_or_default()));
        document.optional("NextMarker", last.map(|name| selection.shown(name)));
    }
    for (key, info) in entries.iter().filter_map(|(key, info)| Some((key, info.as_ref()?))) {
        document.group("Contents", |object| {
            selection.add_object(object, key, info);
            if !is_v2 || target.get("fetch-owner") == Some("true") {
                add_owner(object, "Owner");
            }
        });
    }
    for (folder, _) in entries.iter().filter(|(_, info)| info.is_none()) {
        selection.add_folder(&mut document, folder);
    }
    Ok(document.into())
}

/// As in a bucket of S3 that never had versioning, each object is its only version, with the id `null`.
pub(crate) async fn versions(call: Call<'_>) -> Result<Response> {
    let target = &call.target;
    let selection = Selection::read(target, "max-keys")?;
    let key_marker = target.get("key-marker").unwrap_or_default();
    let id_marker = target.get("version-id-marker").unwrap_or_default();
    if !id_marker.is_empty() && (id_marker != "null" || key_marker.is_empty()) {
        return Err(Code::InvalidArgument.because("version-id-marker must be null, and needs a key-marker"));
    }
    let mut entries = selection.collect(&call.bucket()?, key_marker).await?;
    let has_more = selection.cut(&mut entries);
    let mut document = Document::new("ListVersionsResult");
    selection.describe(document.field("Name", &target.bucket), "MaxKeys", has_more);
    document.field("KeyMarker", selection.shown(key_marker)).field("VersionIdMarker", id_marker);
    if let Some((name, _)) = entries.last().filter(|_| has_more) {
        document.field("NextKeyMarker", selection.shown(name)).field("NextVersionIdMarker", "null");
    }
    for (key, info) in entries.iter().filter_map(|(key, info)| Some((key, info.as_ref()?))) {
        document.group("Version", |version| {
            selection.add_object(version, key, info);
            add_owner(version.field("VersionId", "null").field("IsLatest", true), "Owner");
        });
    }
    for (folder, _) in entries.iter().filter(|(_, info)| info.is_none()) {
        selection.add_folder(&mut document, folder);
    }
    Ok(document.into())
}

/// Uploads are stored by their ids, so each page reads all of them, and keeps the first ones by key.
pub(crate) async fn uploads(call: Call<'_>) -> Result<Response> {
    let (target, bucket, selection) =
        (&call.target, call.bucket()?, Selection::read(&call.target, "max-uploads")?);
    let (key_marker, id_marker) =
        (target.get("key-marker").unwrap_or_default(), target.get("upload-id-marker"));
    let after_id = id_marker.and_then(|id| id.parse::<UploadId>().ok());
    let (mut entries, mut next) = (BTreeMap::new(), Some(UploadId::default()));
    while let Some(from) = next {
        let page;
        (page, next) = bucket.uploads(from).await?;
        for upload in &page {
            let Some(key) =
                std::str::from_utf8(&upload.name).ok().filter(|key| key.starts_with(selection.prefix))
            else {
                continue;
            };
            let (name, id) = selection.folder_of(key).map_or((key, Some(upload.id)), |folder| (folder, None));
            if name > key_marker || name == key_marker && after_id.is_some() && id > after_id {
                entries.insert((name.to_owned(), id), upload.began_ms);
            }
            if entries.len() > selection.count_max + 1 {
                entries.pop_last();
            }
        }
    }
    let has_more = entries.len() > selection.count_max && entries.pop_last().is_some() && !entries.is_empty();
    let mut document = Document::new("ListMultipartUploadsResult");
    selection.describe(document.field("Bucket", &target.bucket), "MaxUploads", has_more);
    document
        .field("KeyMarker", selection.shown(key_marker))
        .field("UploadIdMarker", id_marker.unwrap_or_default());
    if let Some(((name, id), _)) = entries.last_key_value().filter(|_| has_more) {
        document.field("NextKeyMarker", selection.shown(name)).optional("NextUploadIdMarker", *id);
    }
    for (key, id, began_ms) in
        entries.iter().filter_map(|((key, id), began_ms)| Some((key, (*id)?, *began_ms)))
    {
        document.group("Upload", |upload| {
            upload
                .field("Key", selection.shown(key))
                .field("UploadId", id)
                .field("Initiated", xml_time(began_ms));
            add_owner(upload.field("StorageClass", "STANDARD"), "Initiator");
            add_owner(upload, "Owner");
        });
    }
    for (folder, _) in entries.keys().filter(|(_, id)| id.is_none()) {
        selection.add_folder(&mut document, folder);
    }
    Ok(document.into())
}

impl<'t> Selection<'t> {
    fn read(target: &'t Target, count: &str) -> Result<Self> {
        if target.get("encoding-type").is_some_and(|kind| !matches!(kind, "" | "url")) {
            return Err(Code::InvalidArgument.because("encoding-type must be url"));
        }
        Ok(Self {
            prefix: target.get("prefix").unwrap_or_default(),
            delimiter: target.get("delimiter").filter(|delimiter| !delimiter.is_empty()),
            count_max: target.number(count)?.unwrap_or(LIST_MAX).min(LIST_MAX),
            is_escaped: target.get("encoding-type") == Some("url"),
        })
    }

    /// The entries after a key or a folder. One more than a page has shows that another page follows.
    async fn collect(&self, bucket: &BlobBucket, after: &str) -> Result<Entries> {
        let (mut entries, mut from, mut count) = (Entries::new(), self.first_after(after), LIST_MAX);
        loop {
            let wanted = count.min(self.count_max + 1 - entries.len());
            let page = bucket.list(self.prefix.as_bytes(), &from, wanted).await?;
            for (name, info) in page.blobs {
                let Some(key) =
                    std::str::from_utf8(&name).ok().filter(|key| key.as_bytes() >= from.as_slice())
                else {
                    continue;
                };
                from = self.first_after(key);
                entries.push(
                    self.folder_of(key)
                        .map_or((key.to_owned(), Some(info)), |folder| (folder.to_owned(), None)),
                );
            }
            let Some(next) = page.next.filter(|_| entries.len() <= self.count_max) else {
                return Ok(entries);
            };
            (from, count) = if *next < *from {
                (from, AFTER_FOLDER_COUNT)
            } else {
                (next.to_vec(), LIST_MAX.min(2 * count))
            };
        }
    }

    /// Cuts the entries to one page. Returns whether another page follows.
    fn cut(&self, entries: &mut Entries) -> bool {
        let has_more = entries.len() > self.count_max && self.count_max > 0;
        entries.truncate(self.count_max);
        has_more
    }

    /// The first name after a key, and after all others of its folder.
    fn first_after(&self, key: &str) -> Vec<u8> {
        match self.folder_of(key).and_then(|folder| folder.as_bytes().split_last()) {
            // No byte of UTF-8 is 255.
            Some((last, begin)) => [begin, &[last + 1]].concat(),
            None => [key.as_bytes(), &[0]].concat(),
        }
    }

    fn folder_of<'k>(&self, key: &'k str) -> Option<&'k str> {
        let delimiter = self.delimiter?;
        key.get(..self.prefix.len() + key.strip_prefix(self.prefix)?.find(delimiter)? + delimiter.len())
    }

    /// A name in the form that the client has asked for. XML cannot carry every character.
    fn shown<'n>(&self, name: &'n str) -> Cow<'n, str> {
        if self.is_escaped { escape_path(name) } else { name.into() }
    }

    fn describe(&self, document: &mut Document, count: &str, has_more: bool) {
        document
            .field("Prefix", self.shown(self.prefix))
            .optional("Delimiter", self.delimiter.map(|text| self.shown(text)));
        document.field(count, self.count_max).field("IsTruncated", has_more);
        document.optional("EncodingType", self.is_escaped.then_some("url"));
    }

    fn add_object(&self, object: &mut Document, key: &str, info: &Info) {
        object.field("Key", self.shown(key)).field("LastModified", xml_time(info.modified_ms));
        object
            .field("ETag", quoted(&info.attributes))
            .field("Size", info.bytes)
            .field("StorageClass", "STANDARD");
        if let Some((algorithm, text)) = metadata::checksum(&info.attributes) {
            object.field("ChecksumAlgorithm", algorithm.name()).field("ChecksumType", checksum_type(text));
        }
    }

    fn add_folder(&self, document: &mut Document, folder: &str) {
        document.group("CommonPrefixes", |entry| _ = entry.field("Prefix", self.shown(folder)));
    }
}

fn read_token(token: &str) -> Result<String> {
    let name = URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    name.ok_or_else(|| Code::InvalidArgument.because("continuation-token must come from the page before"))
}
