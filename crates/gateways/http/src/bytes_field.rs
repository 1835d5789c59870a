//! Keys, values and messages as fields of JSON.

use serde::{Serialize, Serializer};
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

/// A [`bytes_field`] in a typed reply. Give it `#[serde(flatten)]`, and the name of the struct's field.
pub struct BytesField {
    name: String,
    value: Value,
}

impl BytesField {
    /// Encodes the bytes.
    #[must_use]
    pub fn new(name: &str, bytes: &[u8]) -> Self {
        let (name, value) = bytes_field(name, bytes);
        Self { name, value }
    }
}

impl Serialize for BytesField {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(&self.name, &self.value)])
    }
}
