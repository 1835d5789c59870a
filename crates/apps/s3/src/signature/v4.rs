//! Signature Version 4, of a request and of the chunks of its body. Any region is accepted.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Context, Digest, SHA256};
use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};
use http::HeaderMap;
use http::request::Parts;

use super::{AMZ, CONTENT_SHA256, SKEW_S_MAX, check_expiry, check_skew};
use crate::error::{Code, Result};
use crate::target::Target;
use crate::text::{
    compact_time, escape_parameter, escape_path, from_compact_time, from_http_time, header, number, unescape,
};

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(super) const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
/// The longest life of a signed URL.
const EXPIRES_S_MAX: u64 = 7 * 24 * 3_600;

pub(crate) struct Signature {
    pub(super) key_id: String,
    /// The day, the region and the service.
    scope: String,
    time: String,
    signed_headers: String,
    /// The hash of the body, or the word that stands for it.
    payload: String,
    value: String,
}

/// Checks a chain of signatures: each one covers the one before it.
pub(crate) struct ChunkSigner {
    key: Key,
    /// The lines with the time and the scope.
    context: String,
    previous: String,
}

impl Signature {
    pub(super) fn in_header(fields: &str, headers: &HeaderMap, target: &Target, now_s: u64) -> Result<Self> {
        let signed_s = match header(headers, "x-amz-date") {
            Some(time) => from_compact_time(time),
            None => header(headers, "date").and_then(from_http_time),
        };
        let signed_s = signed_s
            .ok_or_else(|| Code::AccessDenied.because("a signed request needs a valid x-amz-date"))?;
        let has_body = headers.contains_key("transfer-encoding")
            || header(headers, "content-length").is_some_and(|n| n != "0");
        let payload = header(headers, CONTENT_SHA256).or((!has_body).then_some(EMPTY_SHA256));
        let payload = payload
            .ok_or_else(|| Code::InvalidRequest.because("a signed body needs x-amz-content-sha256"))?;
        let field = |name| fields.split(',').find_map(|field| field.trim().strip_prefix(name));
        let fields = ["Credential=", "SignedHeaders=", "Signature="].map(field);
        let signature = Self::new(fields, signed_s, payload).ok_or_else(|| {
            Code::AuthorizationHeaderMalformed.because(
                "Authorization needs Credential=KEY/DAY/REGION/s3/aws4_request, SignedHeaders and Signature",
            )
        })?;
        check_skew(signed_s, now_s)?;
        signature.check_coverage(headers, target).map(|()| signature)
    }

    pub(super) fn in_url(headers: &HeaderMap, target: &Target, now_s: u64) -> Result<Self> {
        let wrong = |message: &'static str| Code::AuthorizationQueryParametersError.because(message);
        let signed_s = target.get("X-Amz-Date").and_then(from_compact_time);
        let signed_s = signed_s.ok_or_else(|| wrong("X-Amz-Date must be like 20130524T000000Z"))?;
        let life_s =
            target.get("X-Amz-Expires").and_then(number::<u64>).filter(|life_s| *life_s <= EXPIRES_S_MAX);
        let life_s = life_s.ok_or_else(|| wrong("X-Amz-Expires must be 0 to 604800 seconds"))?;
        let fields =
            ["X-Amz-Credential", "X-Amz-SignedHeaders", "X-Amz-Signature"].map(|name| target.get(name));
        let payload = target.get("X-Amz-Content-Sha256").unwrap_or("UNSIGNED-PAYLOAD");
        let signature =
            Self::new(fields, signed_s, payload).filter(|_| target.get("X-Amz-Algorithm") == Some(ALGORITHM));
        let signature = signature.ok_or_else(|| {
            wrong("a signed URL needs X-Amz-Algorithm=AWS4-HMAC-SHA256, X-Amz-Credential, X-Amz-SignedHeaders and X-Amz-Signature")
        })?;
        if signed_s > now_s + SKEW_S_MAX {
            return Err(Code::AccessDenied.because("the signed URL is not valid yet; set the clocks"));
        }
        check_expiry(signed_s + life_s, now_s)?;
        // A header would replace the hash that the URL has signed.
        if target.has("X-Amz-Content-Sha256")
            && header(headers, CONTENT_SHA256).is_some_and(|own| own != payload)
        {
            return Err(
                Code::AccessDenied.because("x-amz-content-sha256 differs from that of the signed URL")
            );
        }
        signature.check_coverage(headers, target).map(|()| signature)
    }

    fn new(
        [credential, signed_headers, value]: [Option<&str>; 3],
        signed_s: u64,
        payload: &str,
    ) -> Option<Self> {
        let time = compact_time(signed_s);
        let (key_id, scope) = read_credential(credential?, &time)?;
        Some(Self {
            key_id: key_id.to_owned(),
            scope: scope.to_owned(),
            time,
            signed_headers: signed_headers?.to_owned(),
            payload: payload.to_owned(),
            value: value?.to_owned(),
        })
    }

    fn check_coverage(&self, headers: &HeaderMap, target: &Target) -> Result<()> {
        // Without this order, a small request could name one large header many thousand times.
        if !self.signed_headers.split(';').is_sorted_by(|one, next| one < next)
            || self.signed_headers.contains(|letter: char| letter.is_ascii_uppercase())
        {
            return Err(
                Code::AuthorizationHeaderMalformed.because("SignedHeaders must be sorted, and in lower case")
            );
        }
        // The signature covers the parameters, so a header that only repeats one adds nothing.
        let repeats_url = |name: &str| {
            parameter(target, name).is_some_and(|signed| {
                headers.get_all(name).iter().map(|value| value.as_bytes()).eq([signed.as_bytes()])
            })
        };
        let own = headers
            .keys()
            .map(|name| name.as_str())
            .filter(|name| name.starts_with(AMZ) && *name != CONTENT_SHA256 && !repeats_url(name));
        match own.chain(["host"]).find(|name| !self.signed_headers.split(';').any(|signed| signed == *name)) {
            Some(name) => {
                Err(Code::AccessDenied.because(format!("the signature must cover the header {name}")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn check(&self, secret: &str, head: &Parts, target: &Target) -> Option<ChunkSigner> {
        let signer = ChunkSigner::new(secret, &self.time, &self.scope, &self.value);
        let is_valid = |path: &str| {
            let request = hex::encode(self.hash_request(path, head, target).as_ref());
            signer.is_of(&self.value, &format!("{ALGORITHM}\n{}\n{request}", signer.context))
        };
        // Most clients sign the path with the escapes that S3 prescribes, and some sign it as they send it.
        let (sent, plain) = (head.uri.path(), unescape(head.uri.path())?);
        let prescribed = escape_path(&plain);
        (is_valid(&prescribed) || prescribed != sent && is_valid(sent)).then_some(signer)
    }

    /// The hash of the canonical request.
    fn hash_request(&self, path: &str, head: &Parts, target: &Target) -> Digest {
        let signed = target.parameters.iter().filter(|(name, _)| name != "X-Amz-Signature");
        let mut pairs: Vec<_> =
            signed.map(|(name, value)| (escape_parameter(name), escape_parameter(value))).collect();
        pairs.sort();
        let query: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let mut text = format!("{}\n{path}\n{}\n", head.method, query.join("&")).into_bytes();
        for name in self.signed_headers.split(';') {
            let mut values: Vec<_> =
                head.headers.get_all(name).iter().map(|value| value.as_bytes()).collect();
            // Some libraries sign a header and also move it into the URL, so the client need not send it.
            if values.is_empty() && acts_as_header(name) {
                values.extend(parameter(target, name).map(str::as_bytes));
            }
            let values = values.into_iter().map(|value| {
                let words = value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                words.collect::<Vec<_>>().join(&b' ')
            });
            text.extend([name.as_bytes(), b":", &values.collect::<Vec<_>>().join(&b','), b"\n"].concat());
        }
        let mut context = Context::new(&SHA256);
        context.update(&text);
        context.update(format!("\n{}\n{}", self.signed_headers, self.payload).as_bytes());
        context.finish()
    }
}

impl ChunkSigner {
    /// A signer for the chunks after the signature `seed` of their request.
    pub(crate) fn new(secret: &str, time: &str, scope: &str, seed: &str) -> Self {
        let key = signing_key(secret, scope);
        Self { key, context: format!("{time}\n{scope}"), previous: seed.to_owned() }
    }

    /// Checks the signature of the next chunk against the hash of its data.
    pub(crate) fn check_chunk(&mut self, signature: &str, hash: &Digest) -> Result<()> {
        self.check_next("PAYLOAD", signature, &format!("{EMPTY_SHA256}\n{}", hex::encode(hash.as_ref())))
    }

    /// Checks the signature of the trailers against the hash of their lines.
    pub(crate) fn check_trailers(&mut self, signature: &str, hash: &Digest) -> Result<()> {
        self.check_next("TRAILER", signature, &hex::encode(hash.as_ref()))
    }

    fn check_next(&mut self, kind: &str, signature: &str, hashes: &str) -> Result<()> {
        if !self
            .is_of(signature, &format!("{ALGORITHM}-{kind}\n{}\n{}\n{hashes}", self.context, self.previous))
        {
            return Err(
                Code::SignatureDoesNotMatch.because("the signature of a chunk is wrong; nothing was changed")
            );
        }
        signature.clone_into(&mut self.previous);
        Ok(())
    }

    fn is_of(&self, signature: &str, text: &str) -> bool {
        verify(&self.key, text, signature)
    }
}

/// Whether the parameter with this name in lower case stands for a header. Some libraries put the checksum of an empty body
/// into every URL that they sign.
pub(super) fn acts_as_header(name: &str) -> bool {
    name.starts_with(AMZ) && !name.contains("-checksum-")
}

/// The first parameter with the name of a header.
fn parameter<'t>(target: &'t Target, header: &str) -> Option<&'t str> {
    let found = target.parameters.iter().find(|(name, _)| name.eq_ignore_ascii_case(header));
    found.map(|(_, value)| value.as_str())
}

/// The id of the key and the scope, if the scope has the day of `time`.
pub(super) fn read_credential<'c>(credential: &'c str, time: &str) -> Option<(&'c str, &'c str)> {
    let (key_id, scope) = credential.split_once('/')?;
    let [day, _region, "s3", "aws4_request"] = *scope.splitn(5, '/').collect::<Vec<_>>() else {
        return None;
    };
    (time.get(..8) == Some(day)).then_some((key_id, scope))
}

pub(super) fn signing_key(secret: &str, scope: &str) -> Key {
    let first = Key::new(HMAC_SHA256, format!("AWS4{secret}").as_bytes());
    scope
        .split('/')
        .fold(first, |key, part| Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref()))
}

pub(super) fn verify(key: &Key, text: &str, signature: &str) -> bool {
    let expected = hex::encode(hmac::sign(key, text.as_bytes()).as_ref());
    verify_slices_are_equal(expected.as_bytes(), signature.as_bytes()).is_ok()
}
