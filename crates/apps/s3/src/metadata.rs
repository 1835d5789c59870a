//! The headers that are stored with an object: those of HTTP, those of the user, and its checksum.

use std::collections::BTreeMap;

use http::HeaderMap;
use slipring_blobs::{ATTRIBUTES_BYTES_MAX, Attributes, Tags};

use crate::checksum::Algorithm;
use crate::error::{Code, Result};
use crate::parts::COMPLETION_BYTES;
use crate::payload::{AWS_CHUNKED, Digests};

/// Headers by their names in lower case.
pub(crate) type Stored = BTreeMap<String, String>;

pub(crate) const OF_HTTP: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// The begin of the names of the user's headers.
const OF_USER: &str = "x-amz-meta-";
/// The most bytes of the user's names and values, as in S3, and of all stored headers.
const USER_BYTES_MAX: usize = 2 * 1024;
const BYTES_MAX: usize = 6 * 1024;

/// The headers of a request that describe its object.
pub(crate) fn read(headers: &HeaderMap) -> Result<Stored> {
    let mut stored = Stored::new();
    for name in headers.keys().filter(|name| describes(name.as_str())) {
        let values = headers.get_all(name).iter().map(|value| std::str::from_utf8(value.as_bytes()).ok());
        let values: Option<Vec<_>> = values.collect();
        let value =
            values.ok_or_else(|| Code::InvalidArgument.because(format!("{name} must be UTF-8")))?.join(",");
        // The port removes this encoding, so it does not describe the stored bytes.
        let value = match name == "content-encoding" {
            true => {
                value.split(',').filter(|coding| coding.trim() != AWS_CHUNKED).collect::<Vec<_>>().join(",")
            }
            false => value,
        };
        if !value.trim().is_empty() || name.as_str().starts_with(OF_USER) {
            stored.insert(name.to_string(), value.trim().to_owned());
        }
    }
    let of_user: usize =
        stored.iter().filter_map(|(name, value)| Some(name.strip_prefix(OF_USER)?.len() + value.len())).sum();
    let of_all: usize = stored.iter().map(|(name, value)| name.len() + value.len()).sum();
    if of_user > USER_BYTES_MAX || of_all > BYTES_MAX {
        let message = format!(
            "an object has at most {USER_BYTES_MAX} bytes of metadata, and {BYTES_MAX} of stored headers"
        );
        return Err(Code::MetadataTooLarge.because(message));
    }
    Ok(stored)
}

/// Adds tags. It checks the size now, so that an upload does not fail after its last byte.
pub(crate) fn with_tags(headers: Stored, tags: Tags) -> Result<Stored> {
    if tags.is_empty() {
        return Ok(headers);
    }
    let attributes = Attributes { etag: String::new(), headers }.with_tags(tags);
    let bytes_max = ATTRIBUTES_BYTES_MAX - COMPLETION_BYTES;
    if attributes.bytes() > bytes_max {
        let message =
            format!("the tags and the headers of a new object have at most {bytes_max} bytes together");
        return Err(Code::MetadataTooLarge.because(message));
    }
    Ok(attributes.headers)
}

/// The headers that a client has given to an object.
pub(crate) fn described(stored: &Stored) -> Stored {
    stored
        .iter()
        .filter(|(name, _)| describes(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// The attributes of an object or a part with some data.
pub(crate) fn attributes(mut headers: Stored, digests: &Digests) -> Attributes {
    headers.extend(digests.checksum.iter().map(|checksum| (checksum.algorithm.header(), checksum.text())));
    Attributes { etag: hex::encode(digests.md5), headers }
}

/// The stored checksum, as text.
pub(crate) fn checksum(attributes: &Attributes) -> Option<(Algorithm, &str)> {
    Algorithm::ALL
        .into_iter()
        .find_map(|algorithm| Some((algorithm, attributes.headers.get(&algorithm.header())?.as_str())))
}

fn describes(name: &str) -> bool {
    OF_HTTP.contains(&name) || name.starts_with(OF_USER)
}
