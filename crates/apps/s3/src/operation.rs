//! The operation that a request asks for.
//!
//! S3 selects it by the method and a parameter. An unknown parameter is refused, because a `PUT` with it may carry a
//! setting, which must not replace the object. A header that asks for protection is refused for the same reason: a
//! client must not believe that it has an effect. Only a download ignores unknown parameters, such as `?v=3` against caches.

use http::{HeaderMap, Method};

use crate::error::{Code, Error, Result};
use crate::target::Target;
use crate::text::header;

pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source";

/// The parameters that select no operation, besides those that begin with `x-` or `response-`.
const ARGUMENTS: &str = "AWSAccessKeyId Expires Signature bucket-region content-md5 content-type continuation-token delimiter \
                         encoding-type fetch-owner key-marker list-type marker max-buckets max-keys max-parts max-uploads \
                         part-number-marker partNumber prefix start-after upload-id-marker version-id-marker versionId \
                         withUpdatedAt";
/// The parameters that make a `GET` of an object something other than a download.
const OBJECT_SUBRESOURCES: [&str; 8] =
    ["acl", "annotation", "attributes", "legal-hold", "retention", "tagging", "torrent", "uploadId"];
/// Values of `x-id`, in which the AWS SDKs name an operation, that need a key.
const OBJECT_OPERATIONS: [&str; 4] = ["PutObject", "CopyObject", "GetObject", "DeleteObject"];

const STYLE_ADVICE: &str = "if the host name contains the bucket, start the node with --s3-domain, or turn on path-style addressing in the client";

/// The beginnings of the headers for missing features, each with the values that ask for nothing.
const LACKING_HEADERS: [(&str, &[&str]); 9] = [
    ("x-amz-acl", &["private", "bucket-owner-full-control", ""]),
    ("x-amz-bucket-object-lock-enabled", &["false", "False"]),
    ("x-amz-copy-source-server-side-encryption", &[]),
    ("x-amz-grant-", &[]),
    ("x-amz-if-match-", &[]),
    ("x-amz-object-lock-", &[]),
    ("x-amz-rename-source", &[]),
    ("x-amz-server-side-encryption", &[]),
    ("x-amz-write-offset-bytes", &[]),
];

/// A document that belongs to a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    Cors,
    Lifecycle,
    Policy,
    Tagging,
}

impl Setting {
    /// The parameter that selects it, and the name under which it is stored.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Cors => "cors",
            Self::Lifecycle => "lifecycle",
            Self::Policy => "policy",
            Self::Tagging => "tagging",
        }
    }

    fn named(name: &str) -> Option<Self> {
        [Self::Cors, Self::Lifecycle, Self::Policy, Self::Tagging]
            .into_iter()
            .find(|setting| setting.name() == name)
    }
}

/// The operations of this port, with their names in S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    ListBuckets,
    CreateBucket,
    HeadBucket,
    DeleteBucket,
    GetBucketAcl,
    GetBucketLocation,
    GetBucketVersioning,
    GetBucketPolicyStatus,
    GetBucketSetting(Setting),
    PutBucketSetting(Setting),
    DeleteBucketSetting(Setting),
    ListObjectVersions,
    ListObjects,
    ListObjectsV2,
    DeleteObjects,
    PutObject,
    PostObject,
    CopyObject,
    GetObject,
    HeadObject,
    GetObjectAcl,
    GetObjectAttributes,
    GetObjectTagging,
    PutObjectTagging,
    DeleteObjectTagging,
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
        check_style(method, target, headers)?;
        let reads_object = matches!(*method, Method::GET | Method::HEAD) && !target.key.is_empty();
        let selects =
            |name: &&str| if reads_object { OBJECT_SUBRESOURCES.contains(name) } else { !is_argument(name) };
        let mut selecting = target.parameters.iter().map(|(name, _)| name.as_str()).filter(selects);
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
            ("GET", Some("acl")) => Self::GetBucketAcl,
            ("GET", Some("location")) => Self::GetBucketLocation,
            ("GET", Some("versioning")) => Self::GetBucketVersioning,
            ("GET", Some("uploads")) => Self::ListMultipartUploads,
            ("HEAD", None) => Self::HeadBucket,
            ("PUT", None) => Self::CreateBucket,
            ("POST", Some("delete")) => Self::DeleteObjects,
            ("DELETE", None) => Self::DeleteBucket,
            ("POST", None) => Self::PostObject,
            ("GET", Some("versions")) => Self::ListObjectVersions,
            ("GET", Some("policyStatus")) => Self::GetBucketPolicyStatus,
            ("GET", Some(name)) => Self::GetBucketSetting(Setting::named(name)?),
            ("PUT", Some(name)) => Self::PutBucketSetting(Setting::named(name)?),
            ("DELETE", Some(name)) => Self::DeleteBucketSetting(Setting::named(name)?),
            _ => return None,
        })
    }

    fn of_object(method: &Method, selector: Option<&str>, has_part: bool, is_copy: bool) -> Option<Self> {
        Some(match (method.as_str(), selector) {
            ("GET", None) => Self::GetObject,
            ("GET", Some("tagging")) => Self::GetObjectTagging,
            ("PUT", Some("tagging")) => Self::PutObjectTagging,
            ("DELETE", Some("tagging")) => Self::DeleteObjectTagging,
            ("GET", Some("acl")) => Self::GetObjectAcl,
            ("GET", Some("attributes")) => Self::GetObjectAttributes,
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

/// Rejects a request whose path is one level too short, because its bucket is in a host name that this node does not know.
fn check_style(method: &Method, target: &Target, headers: &HeaderMap) -> Result<()> {
    let needs_key = headers.contains_key(COPY_SOURCE)
        || target.get("x-id").is_some_and(|id| OBJECT_OPERATIONS.contains(&id));
    if needs_key && target.key.is_empty() {
        return Err(missing_key("an operation on an object"));
    }
    let needs_bucket = matches!(*method, Method::PUT | Method::POST | Method::DELETE)
        || ["list-type", "marker", "encoding-type"].iter().any(|name| target.has(name));
    if needs_bucket && target.bucket.is_empty() {
        return Err(Code::InvalidRequest.because(format!("the URL names no bucket; {STYLE_ADVICE}")));
    }
    Ok(())
}

pub(crate) fn missing_key(request: &str) -> Error {
    Code::InvalidRequest
        .because(format!("{request} needs a bucket and a key; nothing was changed: {STYLE_ADVICE}"))
}

fn is_argument(name: &str) -> bool {
    ["x-", "X-", "response-"].iter().any(|begin| name.starts_with(begin))
        || ARGUMENTS.split(' ').any(|known| known == name)
}

fn unknown(method: &Method, target: &Target) -> Error {
    let subject = if target.key.is_empty() { "a bucket" } else { "an object" };
    let names: Vec<_> =
        target.parameters.iter().map(|(name, _)| name.as_str()).filter(|name| !is_argument(name)).collect();
    if names.is_empty() {
        return Code::MethodNotAllowed.because("S3 has no operation with this method, path and parameters");
    }
    Error::lacking(format_args!("{method} ?{:.80} on {subject}", names.join("&")))
}

pub(crate) fn check_headers(headers: &HeaderMap) -> Result<()> {
    for name in headers.keys().map(|name| name.as_str()) {
        let lacking = LACKING_HEADERS.iter().find(|(begin, _)| name.starts_with(begin));
        if lacking.is_some_and(|(_, harmless)| !harmless.contains(&header(headers, name).unwrap_or_default()))
        {
            let advice = if name == "x-amz-acl" { " (a bucket policy makes objects public)" } else { "" };
            return Err(Error::lacking(format_args!("the header {name}{advice}")));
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
        for query in ["acl", "retention", "future-feature", "partNumber=1", "uploadId=1&acl", "versionId=3"] {
            assert!(of(Method::PUT, "/b/k", query, &[]).is_err(), "{query}");
        }
        assert!(
            of(Method::DELETE, "/b", "website", &[])
                .is_err_and(|error| error.message.contains("DELETE ?website"))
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
