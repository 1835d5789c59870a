//! Conditions on the value of a string or on its digest, for `SET` and `DELEX`. Source: the replies of Redis 8.8.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const DIGEST_LETTERS: usize = 16;

/// An option such as `IFNE value` or `IFDEQ digest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    operand: Bytes,
    is_of_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    /// Returns `None` if the option names no comparison.
    #[must_use]
    pub fn read(option: &[u8], operand: &Bytes) -> Option<Self> {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        let is_of_digest = is("ifdeq") || is("ifdne");
        let wants_equal = is("ifeq") || is("ifdeq");
        (is_of_digest || wants_equal || is("ifne")).then(|| Self {
            operand: operand.clone(),
            is_of_digest,
            wants_equal,
        })
    }

    /// Whether it holds for a value. A missing value differs from every operand.
    ///
    /// # Errors
    /// The error reply for a digest of the wrong length. As in Redis, only a key with a value causes it.
    pub fn holds(&self, value: Option<&[u8]>) -> Result<bool, &'static str> {
        let is_equal = match value {
            None => false,
            Some(value) if !self.is_of_digest => self.operand == value,
            Some(_) if self.operand.len() != DIGEST_LETTERS => {
                return Err("ERR must be exactly 16 hexadecimal characters");
            }
            Some(value) => self.operand.eq_ignore_ascii_case(digest(value).as_bytes()),
        };
        Ok(is_equal == self.wants_equal)
    }

    /// Whether both come from the same option.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.is_of_digest == other.is_of_digest && self.wants_equal == other.wants_equal
    }
}

/// The reply of `DIGEST`. Clients also compute it themselves.
pub(crate) fn digest(value: &[u8]) -> String {
    format!("{:0DIGEST_LETTERS$x}", xxh3_64(value))
}
