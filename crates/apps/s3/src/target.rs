//! The bucket, the key and the parameters that the URL of a request names.

use std::str::FromStr;

use crate::error::{Code, Result};
use crate::text::{escape_path, number, unescape};

/// The longest key of S3.
const KEY_BYTES_MAX: usize = 1_024;
const PARAMETERS_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// Empty if the request concerns all buckets.
    pub(crate) bucket: String,
    /// Empty if the request concerns the bucket itself.
    pub(crate) key: String,
    /// Whether the host name contains the bucket, so that the whole path is the key.
    pub(crate) is_virtual_hosted: bool,
    /// In the order of the URL.
    pub(crate) parameters: Vec<(String, String)>,
}

impl Target {
    /// Reads a path that begins with the bucket, and a query, with their escapes. Dots and repeated slashes belong to the key.
    pub(crate) fn read(path: &str, query: &str) -> Result<Self> {
        let wrong =
            || Code::InvalidURI.because("the path and the parameters must be UTF-8 after their escapes");
        let path = unescape(path.strip_prefix('/').unwrap_or(path)).ok_or_else(wrong)?;
        let (bucket, key) = path.split_once('/').unwrap_or((&path, ""));
        check_key(key)?;
        if bucket.is_empty() && !key.is_empty() {
            return Err(Code::InvalidURI.because("the path must begin with the name of a bucket"));
        }
        let pairs = query.split('&').filter(|pair| !pair.is_empty()).take(PARAMETERS_MAX + 1).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((unescape(&name.replace('+', " "))?, unescape(&value.replace('+', " "))?))
        });
        let parameters: Vec<_> = pairs.collect::<Option<_>>().ok_or_else(wrong)?;
        if parameters.len() > PARAMETERS_MAX {
            return Err(Code::InvalidURI.because(format!("a URL has at most {PARAMETERS_MAX} parameters")));
        }
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned(), is_virtual_hosted: false, parameters })
    }

    /// The path of the object, in the style of the request.
    pub(crate) fn path(&self) -> String {
        let key = escape_path(&self.key);
        if self.is_virtual_hosted { format!("/{key}") } else { format!("/{}/{key}", self.bucket) }
    }

    /// The first value of a parameter.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// The value of a parameter that must be a number. An empty one counts as absent.
    pub(crate) fn number<N: FromStr>(&self, name: &str) -> Result<Option<N>> {
        let wrong = || Code::InvalidArgument.because(format!("{name} must be a number within its range"));
        let text = self.get(name).filter(|text| !text.is_empty());
        text.map(|text| number(text).ok_or_else(wrong)).transpose()
    }
}

pub(crate) fn check_key(key: &str) -> Result<()> {
    if key.len() <= KEY_BYTES_MAX {
        return Ok(());
    }
    Err(Code::KeyTooLongError
        .because(format!("the key has {} bytes; the limit is {KEY_BYTES_MAX}", key.len())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_the_rest_of_the_path() {
        let target = Target::read("/b/a+b/../%C3%A4//", "prefix=a+b%2B&uploads").expect("valid");
        assert_eq!((target.bucket.as_str(), target.key.as_str()), ("b", "a+b/../ä//"));
        assert_eq!((target.get("prefix"), target.get("uploads")), (Some("a b+"), Some("")));
    }

    #[test]
    fn wrong_targets_are_refused() {
        let code = |path: &str, query: &str| Target::read(path, query).map_err(|error| error.code);
        assert_eq!(code(&format!("/b/{}", "k".repeat(1_025)), ""), Err(Code::KeyTooLongError));
        for (path, query) in [("/b/%FF", ""), ("//key", ""), ("/b", "a=%FF"), ("/b", &"a&".repeat(101))] {
            assert_eq!(code(path, query), Err(Code::InvalidURI), "{path}");
        }
    }
}
