//! Numbers of copies in documents and on the command line: a number, or `all`.

use std::fmt;

use serde::de::{Deserializer, Error, Visitor};
use serde::ser::Serializer;

use crate::limits::REPLICAS_MAX;

/// One copy on each node, however many nodes the cluster has.
pub const ON_ALL_NODES: u8 = u8::MAX;

/// The first protocol version with this number.
pub const LEVEL: u8 = 10;

const ALL: &str = "all";

/// Reads a number of copies.
///
/// # Errors
/// If the text is neither a number below 256 nor `all`.
pub fn parse(text: &str) -> Result<u8, String> {
    match text {
        ALL => Ok(ON_ALL_NODES),
        text => text.parse().map_err(|_| format!("the copies must be 1 to {REPLICAS_MAX}, or all")),
    }
}

/// Writes a number of copies.
///
/// # Errors
/// Those of the serializer.
#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub fn serialize<S: Serializer>(copies: &u8, serializer: S) -> Result<S::Ok, S::Error> {
    match *copies {
        ON_ALL_NODES => serializer.serialize_str(ALL),
        copies => serializer.serialize_u8(copies),
    }
}

/// Reads a number of copies.
///
/// # Errors
/// If the value is neither a number below 256 nor `all`.
pub fn deserialize<'d, D: Deserializer<'d>>(deserializer: D) -> Result<u8, D::Error> {
    deserializer.deserialize_any(Copies)
}

struct Copies;

impl Visitor<'_> for Copies {
    type Value = u8;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a number of copies from 1 to {REPLICAS_MAX}, or \"{ALL}\"")
    }

    fn visit_u64<E: Error>(self, copies: u64) -> Result<u8, E> {
        u8::try_from(copies).map_err(|_| E::invalid_value(serde::de::Unexpected::Unsigned(copies), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u8, E> {
        if text == ALL {
            Ok(ON_ALL_NODES)
        } else {
            Err(E::invalid_value(serde::de::Unexpected::Str(text), &self))
        }
    }
}
