//! Keys, values and messages as fields of JSON.

use serde_json::Value;

use super::base64;

/// A field with this name if the bytes are text. Otherwise the name ends with `_base64`, and the field has base64.
#[must_use]
pub fn bytes_field(name: &str, bytes: &[u8]) -> (String, Value) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_base64"), base64::encode(bytes).into()),
    }
}
