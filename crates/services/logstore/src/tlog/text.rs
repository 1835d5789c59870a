//! The words that the text formats share. Each value has one spelling, and the parsers accept no other.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::tlog::hash::Hash;

/// The longest checkpoint or proof, in bytes.
pub const TEXT_BYTES_MAX: usize = 1024 * 1024;

/// The reason why a key, a checkpoint or a proof is malformed or wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejected(pub(crate) &'static str);

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Rejected {}

pub(crate) fn number(digits: &str) -> Option<u64> {
    let is_plain = digits == "0" || !digits.starts_with(['0', '+']);
    digits.parse().ok().filter(|_| is_plain)
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

pub(crate) fn decode_hash(text: &str) -> Option<Hash> {
    decode(text)?.try_into().ok()
}

/// Whether a text may name a key.
pub(crate) fn is_key_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(|letter: char| letter == '+' || letter < ' ' || letter.is_whitespace())
}
