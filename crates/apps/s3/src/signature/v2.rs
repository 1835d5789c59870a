//! Signature Version 2. It covers neither the body nor the parameters of a list.

use aws_lc_rs::hmac::{self, HMAC_SHA1_FOR_LEGACY_USE_ONLY, Key};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::request::Parts;

use super::{AMZ, check_expiry, check_skew};
use crate::error::{Code, Result};
use crate::target::Target;
use crate::text::{from_http_time, header, number};

/// The parameters that belong to the signed resource, besides those that begin with `response-`.
const SUBRESOURCES: &str = "accelerate acl analytics cors delete inventory lifecycle location logging metrics notification \
                            object-lock partNumber policy replication requestPayment restore select select-type tagging \
                            torrent uploadId uploads versionId versioning versions website";

pub(crate) struct Signature {
    pub(super) key_id: String,
    /// The line of the signed text with the date, or with the end of a URL.
    time: String,
    value: String,
}

impl Signature {
    pub(super) fn in_header(fields: &str, headers: &HeaderMap, now_s: u64) -> Result<Self> {
        let wrong = || Code::AuthorizationHeaderMalformed.because("Authorization must be AWS KEY:SIGNATURE");
        let (key_id, value) = fields.split_once(':').ok_or_else(wrong)?;
        let (own_date, date) = (header(headers, "x-amz-date"), header(headers, "date"));
        let signed_s = own_date.or(date).and_then(from_http_time);
        check_skew(
            signed_s.ok_or_else(|| Code::AccessDenied.because("a signed request needs a valid Date"))?,
            now_s,
        )?;
        let time = date.filter(|_| own_date.is_none()).unwrap_or_default();
        Ok(Self { key_id: key_id.to_owned(), time: time.to_owned(), value: value.to_owned() })
    }

    pub(super) fn in_url(target: &Target, now_s: u64) -> Result<Self> {
        let wrong = || Code::AccessDenied.because("a signed URL needs AWSAccessKeyId, Expires and Signature");
        let field = |name| target.get(name).map(str::to_owned).ok_or_else(wrong);
        let signature =
            Self { key_id: field("AWSAccessKeyId")?, time: field("Expires")?, value: field("Signature")? };
        check_expiry(number(&signature.time).ok_or_else(wrong)?, now_s).map(|()| signature)
    }

    pub(super) fn is_valid(&self, secret: &str, head: &Parts, target: &Target) -> bool {
        let of = |name| header(&head.headers, name).unwrap_or_default();
        let lines =
            format!("{}\n{}\n{}\n{}\n", head.method, of("content-md5"), of("content-type"), self.time);
        let mut text = lines.into_bytes();
        let mut names: Vec<_> =
            head.headers.keys().map(|name| name.as_str()).filter(|name| name.starts_with(AMZ)).collect();
        names.sort_unstable();
        for name in names {
            let values: Vec<_> =
                head.headers.get_all(name).iter().map(|value| value.as_bytes().trim_ascii()).collect();
            text.extend([name.as_bytes(), b":", &values.join(&b','), b"\n"].concat());
        }
        if target.is_virtual_hosted {
            text.extend(format!("/{}", target.bucket).bytes());
        }
        let query = subresources(target);
        let is_with = |end: &str| {
            let whole = [&text, head.uri.path().as_bytes(), end.as_bytes(), query.as_bytes()].concat();
            verify(secret, &whole, &self.value)
        };
        // boto3 signs the path of a bucket with a slash at its end, and sends it without one.
        is_with("") || target.key.is_empty() && !head.uri.path().ends_with('/') && is_with("/")
    }
}

pub(super) fn verify(secret: &str, text: &[u8], signature: &str) -> bool {
    let key = Key::new(HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    STANDARD.decode(signature).is_ok_and(|value| hmac::verify(&key, text, &value).is_ok())
}

fn subresources(target: &Target) -> String {
    let is_signed =
        |name: &str| name.starts_with("response-") || SUBRESOURCES.split(' ').any(|signed| signed == name);
    let mut signed: Vec<_> = target.parameters.iter().filter(|(name, _)| is_signed(name)).collect();
    signed.sort_by_key(|(name, _)| name);
    let pairs = signed.iter().enumerate().map(|(index, (name, value))| {
        format!(
            "{}{name}{}{value}",
            if index == 0 { "?" } else { "&" },
            if value.is_empty() { "" } else { "=" }
        )
    });
    pairs.collect()
}
