//! The conditions of a read, and those on the source of a copy.
//!
//! Source: RFC 9110, section 13.2.2.

use http::HeaderMap;

use crate::error::{Code, Error, Result};
use crate::text::{from_http_time, header};

/// The state of an object that conditions refer to.
#[derive(Clone, Copy)]
pub(crate) struct Version<'v> {
    /// Without quotes.
    pub(crate) etag: &'v str,
    pub(crate) time_ms: u64,
}

impl Version<'_> {
    /// Checks the conditions in the headers with `prefix`. Returns `false` if the client has this version already.
    pub(crate) fn is_wanted(self, headers: &HeaderMap, prefix: &str) -> Result<bool> {
        let of = |name| header(headers, &format!("{prefix}{name}"));
        let is_after = |name| of(name).and_then(from_http_time).map(|time_s| self.time_ms / 1_000 > time_s);
        let is_expected = match of("if-match") {
            Some(tags) => self.is_among(tags),
            None => is_after("if-unmodified-since") != Some(true),
        };
        if !is_expected {
            return Err(failed());
        }
        Ok(match of("if-none-match") {
            Some(tags) => !self.is_among(tags),
            None => is_after("if-modified-since") != Some(false),
        })
    }

    /// Whether a range counts: a client that resumes a download of another version needs the whole object.
    pub(crate) fn fits_range(self, headers: &HeaderMap) -> bool {
        header(headers, "if-range").is_none_or(|text| {
            unquoted(text) == self.etag || from_http_time(text) == Some(self.time_ms / 1_000)
        })
    }

    /// Whether a list of tags names this version.
    fn is_among(self, tags: &str) -> bool {
        tags.trim() == "*"
            || tags.split(',').any(|tag| unquoted(tag.trim().trim_start_matches("W/")) == self.etag)
    }
}

/// An ETag without its quotes. Some clients send none.
pub(crate) fn unquoted(tag: &str) -> &str {
    tag.trim().trim_matches('"')
}

pub(crate) fn failed() -> Error {
    Code::PreconditionFailed.because("a condition of the request does not hold; nothing was changed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::http_time;

    #[test]
    fn tags_count_before_times() {
        let (before, same) = (http_time(4_000), http_time(5_000));
        for (conditions, expected) in [
            (vec![("if-match", "\"x\", \"a\""), ("if-unmodified-since", before.as_str())], Some(true)),
            (vec![("if-match", "x")], None),
            (vec![("if-unmodified-since", &before)], None),
            (vec![("if-unmodified-since", &same)], Some(true)),
            (vec![("if-none-match", "W/\"a\""), ("if-modified-since", &before)], Some(false)),
            (vec![("if-none-match", "x"), ("if-modified-since", &same)], Some(true)),
            (vec![("if-modified-since", &same)], Some(false)),
            (vec![("if-modified-since", "no time")], Some(true)),
        ] {
            let pairs = conditions
                .iter()
                .map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value")));
            let headers: HeaderMap = pairs.collect();
            assert_eq!(
                Version { etag: "a", time_ms: 5_900 }.is_wanted(&headers, "").ok(),
                expected,
                "{conditions:?}"
            );
        }
    }
}
