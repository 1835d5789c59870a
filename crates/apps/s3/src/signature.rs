//! The signature of a request, in a header or in the URL.
//!
//! Clients sign with version 4. The port also accepts version 2, because boto3 signs URLs with it by default.
//!
//! Invariant: a valid signature covers the method, the bucket, the key, and every `x-amz-` header that has an effect.
//! Otherwise the holder of a signed URL could turn an upload into a copy of any object.
//! Source: Amazon S3 API Reference, "Authenticating Requests".

mod form;
mod v2;
mod v4;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::error::{Code, Result};
use crate::target::Target;
use crate::text::header;

pub(crate) use form::FormSignature;
pub(crate) use v4::ChunkSigner;

/// The largest difference between the clocks of a client and the node.
const SKEW_S_MAX: u64 = 15 * 60;
/// The begin of the names of S3's own headers.
const AMZ: &str = "x-amz-";
/// The header with the hash of the body, or with the form of its chunks.
pub(crate) const CONTENT_SHA256: &str = "x-amz-content-sha256";

/// A signature that is well formed and timely, but not yet checked.
pub(crate) enum Signature {
    V2(v2::Signature),
    V4(v4::Signature),
}

/// The result of a successful check.
pub(crate) struct Proof {
    /// Checks the chunks of the body, if the signature has version 4.
    pub(crate) chunks: Option<ChunkSigner>,
}

impl Signature {
    /// Reads the signature of a request, if it has one.
    pub(crate) fn read(head: &Parts, target: &Target, now_s: u64) -> Result<Option<Self>> {
        let (is_v4, is_v2) =
            (target.has("X-Amz-Algorithm") || target.has("X-Amz-Signature"), target.has("AWSAccessKeyId"));
        let signature = match (
            header(&head.headers, "authorization").map(|text| text.split_once(' ')),
            is_v4,
            is_v2,
        ) {
            (None, false, false) => return Ok(None),
            (None, true, false) => Self::V4(v4::Signature::in_url(&head.headers, target, now_s)?),
            (None, false, true) => Self::V2(v2::Signature::in_url(target, now_s)?),
            (Some(Some((v4::ALGORITHM, fields))), false, false) => {
                Self::V4(v4::Signature::in_header(fields, &head.headers, target, now_s)?)
            }
            (Some(Some(("AWS", fields))), false, false) => {
                Self::V2(v2::Signature::in_header(fields, &head.headers, now_s)?)
            }
            (Some(_), false, false) => {
                let message = "Authorization must be a signature with AWS4-HMAC-SHA256; `slipring user key` creates its key";
                return Err(Code::InvalidArgument.because(message));
            }
            _ => return Err(Code::InvalidArgument.because("a request can have only one signature")),
        };
        Ok(Some(signature))
    }

    pub(crate) fn key_id(&self) -> &str {
        match self {
            Self::V2(signature) => &signature.key_id,
            Self::V4(signature) => &signature.key_id,
        }
    }

    /// Checks the signature. The `x-amz-` parameters of a signed URL are headers afterwards.
    pub(crate) fn check(&self, secret: &str, head: &mut Parts, target: &Target) -> Option<Proof> {
        match self {
            Self::V2(signature) => {
                // This version signs such parameters as headers.
                add_parameters(&mut head.headers, target, |_| true);
                signature.is_valid(secret, head, target).then_some(Proof { chunks: None })
            }
            Self::V4(signature) => {
                let chunks = signature.check(secret, head, target)?;
                add_parameters(&mut head.headers, target, v4::acts_as_header);
                Some(Proof { chunks: Some(chunks) })
            }
        }
    }
}

fn add_parameters(headers: &mut HeaderMap, target: &Target, counts: impl Fn(&str) -> bool) {
    for (name, value) in &target.parameters {
        let name = HeaderName::try_from(name)
            .ok()
            .filter(|name| name.as_str().starts_with(AMZ) && counts(name.as_str()));
        if let Some((name, value)) = name.zip(HeaderValue::from_bytes(value.as_bytes()).ok()) {
            headers.entry(name).or_insert(value);
        }
    }
}

fn check_skew(signed_s: u64, now_s: u64) -> Result<()> {
    let skew_s = signed_s.abs_diff(now_s);
    if skew_s <= SKEW_S_MAX {
        return Ok(());
    }
    let message =
        format!("the time of the request differs from that of the node by {skew_s} s; set the clocks");
    Err(Code::RequestTimeTooSkewed.because(message))
}

fn check_expiry(end_s: u64, now_s: u64) -> Result<()> {
    if now_s <= end_s {
        Ok(())
    } else {
        Err(Code::AccessDenied.because("Request has expired; sign the URL again"))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The secret and the time of the examples in the S3 API Reference.
    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    const NOW_S: u64 = 1_369_353_600;
    const URL: &str = "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2F\
                       us-east-1%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=\
                       host&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";
    const HOST: (&str, &str) = ("host", "examplebucket.s3.amazonaws.com");

    fn judge(url: &str, headers: &[(&str, &str)], now_s: u64) -> std::result::Result<(), Code> {
        let request = headers
            .iter()
            .fold(http::Request::get(url), |request, (name, value)| request.header(*name, *value));
        let (mut head, ()) = request.body(()).expect("a request").into_parts();
        let target = Target::read(head.uri.path(), head.uri.query().unwrap_or_default()).expect("a target");
        let signature = Signature::read(&head, &target, now_s).map_err(|error| error.code)?.expect("signed");
        signature.check(SECRET, &mut head, &target).map(drop).ok_or(Code::SignatureDoesNotMatch)
    }

    /// The signer of the chunks that follow a signature of the examples.
    pub(crate) fn chunk_signer(seed: &str) -> ChunkSigner {
        ChunkSigner::new(SECRET, "20130524T000000Z", "20130524/us-east-1/s3/aws4_request", seed)
    }

    #[test]
    fn header_is_valid_for_a_quarter_of_an_hour() {
        let fields = "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,SignedHeaders=host;\
                      range;x-amz-content-sha256;x-amz-date,Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6\
                      036bdb41";
        let of_range = |range| {
            let (date, hash) = (("x-amz-date", "20130524T000000Z"), (CONTENT_SHA256, v4::EMPTY_SHA256));
            [HOST, ("authorization", fields), ("range", range), date, hash]
        };
        assert_eq!(judge("/test.txt", &of_range("bytes=0-9"), NOW_S + 900), Ok(()));
        assert_eq!(judge("/test.txt", &of_range("bytes=0-9"), NOW_S + 901), Err(Code::RequestTimeTooSkewed));
        assert_eq!(judge("/test.txt", &of_range("bytes=0-9"), NOW_S - 901), Err(Code::RequestTimeTooSkewed));
        assert_eq!(judge("/test.txt", &of_range("bytes=0-8"), NOW_S), Err(Code::SignatureDoesNotMatch));
        assert_eq!(judge("/test.txt?acl", &of_range("bytes=0-9"), NOW_S), Err(Code::SignatureDoesNotMatch));
    }

    #[test]
    fn url_is_valid_for_its_time_and_its_headers() {
        assert_eq!(judge(URL, &[HOST], NOW_S + 86_400), Ok(()));
        assert_eq!(judge(URL, &[HOST], NOW_S + 86_401), Err(Code::AccessDenied));
        assert_eq!(judge(URL, &[HOST], NOW_S - 901), Err(Code::AccessDenied));
        assert_eq!(judge(URL, &[HOST, ("x-amz-copy-source", "b/k")], NOW_S), Err(Code::AccessDenied));
        assert_eq!(judge(&URL.replace("86400", "86401"), &[HOST], NOW_S), Err(Code::SignatureDoesNotMatch));
        let too_long = URL.replace("86400", "604801");
        assert_eq!(judge(&too_long, &[HOST], NOW_S), Err(Code::AuthorizationQueryParametersError));
    }

    #[test]
    fn url_of_version_2_covers_its_time_and_its_headers() {
        let url = "/johnsmith/photos/puppy.jpg?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE&Expires=1175139620&Signature=\
                   NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D";
        assert_eq!(judge(url, &[], 1_175_139_620), Ok(()));
        assert_eq!(judge(url, &[], 1_175_139_621), Err(Code::AccessDenied));
        assert_eq!(judge(url, &[("x-amz-copy-source", "b/k")], 0), Err(Code::SignatureDoesNotMatch));
        for added in ["x-amz-copy-source=b/k", "uploadId=1"] {
            assert_eq!(judge(&format!("{url}&{added}"), &[], 0), Err(Code::SignatureDoesNotMatch));
        }
    }
}
