//! The grammars for fields of JSON and for query parameters, by `#[serde(default, deserialize_with = "...")]`.
//!
//! A field may be a text, a whole number or a boolean. `null` counts as a missing field.

use std::fmt;

use serde::de::{Deserializer, Error, Visitor};

use crate::{Problem, duration};

/// Reads optional milliseconds.
///
/// # Errors
/// Those of [`duration::milliseconds`].
pub fn milliseconds<'d, D: Deserializer<'d>>(field: D) -> Result<Option<u64>, D::Error> {
    read(field, "the time", duration::milliseconds)
}

/// Reads optional seconds.
///
/// # Errors
/// Those of [`duration::seconds`].
pub fn seconds<'d, D: Deserializer<'d>>(field: D) -> Result<Option<u64>, D::Error> {
    read(field, "the time", duration::seconds)
}

/// Reads a boolean. `null` is false.
///
/// # Errors
/// Those of [`crate::boolean::parse`].
pub fn boolean<'d, D: Deserializer<'d>>(field: D) -> Result<bool, D::Error> {
    read(field, "the value", crate::boolean::parse).map(Option::unwrap_or_default)
}

fn read<'d, D: Deserializer<'d>, T>(
    field: D,
    noun: &str,
    grammar: fn(&str) -> Result<T, Problem>,
) -> Result<Option<T>, D::Error> {
    let Some(text) = field.deserialize_any(Scalar)? else { return Ok(None) };
    grammar(&text).map(Some).map_err(|problem| D::Error::custom(format_args!("{noun} {text:.40} {problem}")))
}

struct Scalar;

impl Visitor<'_> for Scalar {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, or a whole number that is not negative")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Some(text.to_owned()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
        Ok(Some(number.to_string()))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }
}
