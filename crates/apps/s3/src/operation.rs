//! The operation that a request asks for.
//!
//! S3 selects it by the method and a parameter. An unknown parameter is refused, because a `PUT` with it may carry a
//! setting, which must not replace the object. A header that asks for protection is refused for the same reason: a
//! client must not believe that it has an effect.

use http::{HeaderMap, Method};

use crate::error::{Code, Error, Result};
use crate::target::Target;
use crate::text::header;

pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source";

/// The parameters that select no operation, besides those that begin with `x-` or `response-`.
const ARGUMENTS: &str = "AWSAccessKeyId Expires Signature bucket-region content-md5 content-type continuation-token delimiter \
                         encoding-type fetch-owner key-marker list-type marker max-buckets max-keys max-parts max-uploads \
                         part-number-marker partNumber prefix start-after upload-id-marker versionId";

/// The beginnings of the headers for missing features, each with the values that ask for nothing.
const LACKING_HEADERS: [(&str, &[&str]); 10] = [
    ("x-amz-acl", &["private", "bucket-owner-full-control", ""]),
    ("x-amz-bucket-object-lock-enabled", &["false", "False"]),
    ("x-amz-copy-source-server-side-encryption", &[]),
    ("x-amz-grant-", &[]),
    ("x-amz-if-match-", &[]),
    ("x-amz-object-lock-", &[]),
    ("x-amz-rename-source", &[]),
    ("x-amz-server-side-encryption", &[]),
    ("x-amz-tagging", &["", "COPY", "REPLACE"]),
    ("x-amz-write-offset-bytes", &[]),
];

/// The operations of this port, with their names in S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    ListBuckets,
    CreateBucket,
    HeadBucket,
    DeleteBucket,
    GetBucketLocation,
    GetBucketVersioning,
    ListObjects,
    ListObjectsV2,
    DeleteObjects,
    PutObject,
    CopyObject,
    GetObject,
    HeadObject,
    GetObjectTagging,
    DeleteObject,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    ListParts,
    ListMultipartUploads,
    CompleteMultipartUpload,
    AbortMultipartUpload,
}

impl Operation {
    pub(crate) fn of(method: &Method, target: &Target, headers: &HeaderMap) -> Result<Self> {
        let mut selecting =
            target.parameters.iter().map(|(name, _)| name.as_str()).filter(|name| !is_argument(name));
        let selector = selecting.next();
        let found = match (target.bucket.is_empty(), target.key.is_empty()) {
            _ if selecting.next().is_some() => None,
            (true, _) => (*method == Method::GET && selector.is_none()).then_some(Self::ListBuckets),
            (false, true) => Self::of_bucket(method, selector, target),
            (false, false) => {
                Self::of_object(method, selector, target.has("partNumber"), headers.contains_key(COPY_SOURCE))
            }
        };
        let operation = found.ok_or_else(|| unknown(method, target))?;
        if target.get("versionId").is_some_and(|id| id != "null") {
            return Err(Error::lacking("versions of objects"));
        }
        check_headers(headers).map(|()| operation)
    }

    fn of_bucket(method: &Method, selector: Option<&str>, target: &Target) -> Option<Self> {
        Some(match (method.as_str(), selector) {
            ("GET", None) if target.get("list-type") == Some("2") => Self::ListObjectsV2,
            ("GET", None) => Self::ListObjects,
            ("GET", Some("location")) => Self::GetBucketLocation,
            ("GET", Some("versioning")) => Self::GetBucketVersioning,
            ("GET", Some("uploads")) => Self::ListMultipartUploads,
            ("HEAD", None) => Self::HeadBucket,
            ("PUT", None) => Self::CreateBucket,
            ("POST", Some("delete")) => Self::DeleteObjects,
            ("DELETE", None) => Self::DeleteBucket,
            _ => return None,
        })
    }

    fn of_object(method: &Method, selector: Option<&str>, has_part: bool, is_copy: bool) -> Option<Self> {
        Some(match (method.as_str(), selector) {
            ("GET", None) => Self::GetObject,
            ("GET", Some("tagging")) => Self::GetObjectTagging,
            ("GET", Some("uploadId")) => Self::ListParts,
            ("HEAD", None) => Self::HeadObject,
            ("PUT", None) if has_part => return None,
            ("PUT", None) if is_copy => Self::CopyObject,
            ("PUT", None) => Self::PutObject,
            ("PUT", Some("uploadId")) if is_copy => Self::UploadPartCopy,
            ("PUT", Some("uploadId")) => Self::UploadPart,
            ("POST", Some("uploads")) => Self::CreateMultipartUpload,
            ("POST", Some("uploadId")) => Self::CompleteMultipartUpload,
            ("DELETE", None) => Self::DeleteObject,
            ("DELETE", Some("uploadId")) => Self::AbortMultipartUpload,
            _ => return None,
        })
    }
}

fn is_argument(name: &str) -> bool {
    ["x-", "X-", "response-"].iter().any(|begin| name.starts_with(begin))
        || ARGUMENTS.split(' ').any(|known| known == name)
}

fn unknown(method: &Method, target: &Target) -> Error {
    let subject = if target.key.is_empty() { "a bucket" } else { "an object" };
    let names: Vec<_> =
        target.parameters.iter().map(|(name, _)| name.as_str()).filter(|name| !is_argument(name)).collect();
    match (method.as_str(), names.is_empty()) {
        (_, false) => Error::lacking(format_args!("{method} ?{:.80} on {subject}", names.join("&"))),
        ("POST", _) if !target.bucket.is_empty() => Error::lacking("uploads from a form (PostObject)"),
        ("OPTIONS", _) => Error::lacking("CORS"),
        _ => Code::MethodNotAllowed.because("S3 has no operation with this method, path and parameters"),
    }
}

fn check_headers(headers: &HeaderMap) -> Result<()> {
    for name in headers.keys().map(|name| name.as_str()) {
        let lacking = LACKING_HEADERS.iter().find(|(begin, _)| name.starts_with(begin));
        if lacking.is_some_and(|(_, harmless)| !harmless.contains(&header(headers, name).unwrap_or_default()))
        {
            return Err(Error::lacking(format_args!("the header {name}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(method: Method, path: &str, query: &str, headers: &[(&str, &str)]) -> Result<Operation> {
        let pairs = headers
            .iter()
            .map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value")));
        Operation::of(&method, &Target::read(path, query).expect("valid"), &pairs.collect())
    }

    #[test]
    fn request_for_a_setting_never_replaces_or_deletes_data() {
        for query in ["acl", "tagging", "future-feature", "partNumber=1", "uploadId=1&acl", "versionId=3"] {
            assert!(of(Method::PUT, "/b/k", query, &[]).is_err(), "{query}");
        }
        assert!(
            of(Method::DELETE, "/b", "policy", &[])
                .is_err_and(|error| error.message.contains("DELETE ?policy"))
        );
        assert_eq!(of(Method::PUT, "/b/k", "x-id=PutObject", &[]), Ok(Operation::PutObject));
    }

    #[test]
    fn header_for_a_missing_feature_is_refused_by_name() {
        let put = |header| of(Method::PUT, "/b/k", "", &[header]);
        assert_eq!(put(("x-amz-acl", "private")), Ok(Operation::PutObject));
        for header in [("x-amz-acl", "public-read"), ("x-amz-server-side-encryption-customer-key", "k")] {
            assert!(put(header).is_err_and(|error| error.message.contains(header.0)));
        }
    }
}
