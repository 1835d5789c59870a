//! The service, the bucket and the key in a path. Every key has a path, even if it is not text.
//!
//! The key is the rest of the path after the bucket, slashes included, with %-escapes decoded. With
//! `key_encoding=base64` that text is decoded once more.

use axum::body::Bytes;
use axum::extract::{FromRequestParts, MatchedPath, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::Deserialize;
use slipring_model::limits;

use super::base64;
use super::buckets::no_such;
use super::failure::Failure;

/// The encoding of keys in paths and lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyEncoding {
    /// UTF-8 text.
    #[default]
    Text,
    /// Base64.
    Base64,
}

/// The parts of a path for a route that ends with `{bucket}/{*key}`.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyPath {
    /// The part that the route calls `{service}`. Empty if it has none.
    pub service: String,
    /// The name of the bucket.
    pub bucket: String,
    /// The key: 1 to [`limits::KEY_BYTES_MAX`] bytes.
    pub key: Bytes,
}

#[derive(Deserialize)]
struct Encoding {
    #[serde(default)]
    key_encoding: KeyEncoding,
}

impl<S: Sync> FromRequestParts<S> for KeyPath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        let Query(query) = Query::<Encoding>::try_from_uri(&parts.uri)
            .map_err(|error| Failure::invalid(format!("key_encoding must be text or base64: {error}")))?;
        let route = parts.extensions.get().map_or("", MatchedPath::as_str);
        Self::of(route, parts.uri.path(), query.key_encoding)
    }
}

impl KeyPath {
    fn of(route: &str, path: &str, encoding: KeyEncoding) -> Result<Self, Failure> {
        let (mut service, mut bucket, mut key) = ("", "", path);
        for name in route.split('/').take_while(|name| *name != "{*key}") {
            let (part, rest) = key.split_once('/').unwrap_or_default();
            match name {
                "{service}" => service = part,
                "{bucket}" => bucket = part,
                _ => {}
            }
            key = rest;
        }
        let bucket = String::from_utf8(unescaped(bucket)?).map_err(|_| no_such("�"))?;
        let mut key = unescaped(key)?;
        if encoding == KeyEncoding::Base64 {
            key =
                base64::decode(&key).ok_or_else(|| Failure::invalid("the key in the path is not base64"))?;
        }
        if !(1..=limits::KEY_BYTES_MAX).contains(&key.len()) {
            let message = format!("a key has 1 to {} bytes, not {}", limits::KEY_BYTES_MAX, key.len());
            return Err(Failure::new(StatusCode::URI_TOO_LONG, "invalid", message));
        }
        Ok(Self { service: service.to_owned(), bucket, key: key.into() })
    }
}

/// Decodes the %-escapes in a part of a path.
fn unescaped(text: &str) -> Result<Vec<u8>, Failure> {
    let wrong =
        || Failure::invalid("in a path, two hexadecimal digits must follow each %; write % itself as %25");
    let digit = |byte: Option<u8>| char::from(byte?).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => digit(rest.next())
                .zip(digit(rest.next()))
                .map(|(high, low)| high << 4 | low)
                .ok_or_else(wrong)?,
            byte => byte,
        });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUES: &str = "/v1/kv/{bucket}/{*key}";

    fn key(path: &str, encoding: KeyEncoding) -> Option<Vec<u8>> {
        let place = KeyPath::of(VALUES, &format!("/v1/kv/b{path}"), encoding).ok()?;
        assert_eq!(place.bucket, "b");
        Some(place.key.to_vec())
    }

    #[test]
    fn path_can_name_a_key_of_any_bytes() {
        let text = |path| key(path, KeyEncoding::Text);
        assert_eq!(text("/a/b").as_deref(), Some(&b"a/b"[..]));
        assert_eq!(text("/a%2Fb"), text("/a/b"));
        assert_eq!(text("//").as_deref(), Some(&b"/"[..]));
        assert_eq!(text("/%00%ff+%25").as_deref(), Some(&b"\0\xff+%"[..]));
        assert_eq!(key("/AP8", KeyEncoding::Base64).as_deref(), Some(&b"\0\xff"[..]));
        assert_eq!(key("/AP8%3D", KeyEncoding::Base64), key("/AP8", KeyEncoding::Base64));
        for bad in ["/", "/%", "/%4", "/%4g", "/%+1", "/%é"] {
            assert_eq!(text(bad), None, "{bad}");
        }
        assert_eq!(key("/A", KeyEncoding::Base64), None);
        assert!(KeyPath::of(VALUES, "/v1/kv/%ff/k", KeyEncoding::Text).is_err());
    }

    #[test]
    fn path_of_a_service_begins_with_its_name() {
        let of = |path| KeyPath::of("/v1/services/{service}/{bucket}/{*key}", path, KeyEncoding::Text).ok();
        let path = of("/v1/services/scores/b/a/c").expect("a path");
        assert_eq!((&*path.service, &*path.bucket, &path.key[..]), ("scores", "b", &b"a/c"[..]));
        assert_eq!(of("/v1/services/scores/b"), None);
    }

    #[test]
    fn key_length_limit_applies_to_decoded_bytes() {
        let most = limits::KEY_BYTES_MAX;
        for (bytes, is_taken) in [(most - 1, true), (most, true), (most + 1, false)] {
            let encoded = base64::encode(&vec![0xff; bytes]);
            assert_eq!(key(&format!("/{}", "%ff".repeat(bytes)), KeyEncoding::Text).is_some(), is_taken);
            assert_eq!(key(&format!("/{encoded}"), KeyEncoding::Base64).is_some(), is_taken);
        }
    }
}
