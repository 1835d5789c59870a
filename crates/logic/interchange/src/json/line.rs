//! The fields of a line, and the spellings of bytes, numbers and pairs in it.

use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use slipring_formats::double;
use slipring_formats::rdb::StreamId;

use crate::text::{id_text, number, parse_id};

/// One line. The form of `value` depends on `kind`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with \"key\" and \"value\"")]
pub(super) struct Line<V> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) database: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<Text>,
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
    pub(super) value: V,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expires_at_ms: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fields_expire_at_ms: Option<Pairs<Time>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stream: Option<StreamState>,
    /// Whether the next line continues this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) more: Option<bool>,
}

/// The parts of a stream besides its entries.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamState {
    pub(super) last_id: Id,
    pub(super) max_deleted_id: Id,
    pub(super) entries_added: u64,
    pub(super) groups: Vec<GroupState>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupState {
    pub(super) name: Text,
    pub(super) last_id: Id,
    pub(super) entries_read: Option<u64>,
    pub(super) consumers: Vec<ConsumerState>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConsumerState {
    pub(super) name: Text,
    pub(super) seen_ms: u64,
    /// The id, the time of the last delivery, and the number of deliveries.
    pub(super) pending: Vec<(Id, u64, u64)>,
}

/// Bytes: a string, a number in its own spelling, or an object with `base64`.
pub(super) struct Text(pub(super) Bytes);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Encoded {
    base64: String,
}

/// A number, or a string such as `inf`.
pub(super) struct Score(pub(super) f64);

/// Milliseconds since 1970.
#[derive(Serialize)]
pub(super) struct Time(pub(super) u64);

pub(super) struct Id(pub(super) StreamId);

/// An object, or an array of pairs if a name is not text.
pub(super) struct Pairs<T>(pub(super) Vec<(Text, T)>);

impl Text {
    /// The string, unless the bytes are binary.
    fn readable(&self) -> Option<&str> {
        let is_plain = |byte: &u8| *byte >= b' ' || b"\n\r\t".contains(byte);
        str::from_utf8(&self.0).ok().filter(|_| self.0.iter().all(is_plain))
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.readable() {
            Some(text) => out.serialize_str(text),
            None => Encoded { base64: BASE64_STANDARD.encode(&self.0) }.serialize(out),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        const FORMS: &str =
            "expected a string, a number or {\"base64\": \"...\"}; a collection needs its \"type\"";
        let raw = <&RawValue>::deserialize(input)?.get();
        let bytes = match raw.as_bytes().first() {
            Some(b'"') => serde_json::from_str(raw)
                .map(String::into_bytes)
                .map_err(|_| "a string has an invalid escape"),
            Some(b'-' | b'0'..=b'9') => Ok(raw.into()),
            Some(b'n' | b't' | b'f') => Err("null, true and false are no values; write a string in quotes"),
            _ => serde_json::from_str::<Encoded>(raw)
                .ok()
                .filter(|_| raw.starts_with('{'))
                .ok_or(FORMS)
                .and_then(|encoded| {
                    BASE64_STANDARD.decode(encoded.base64).map_err(|_| "the text of \"base64\" is invalid")
                }),
        };
        bytes.map(|bytes| Self(bytes.into())).map_err(de::Error::custom)
    }
}

impl Serialize for Score {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if self.0.is_finite() { out.serialize_f64(self.0) } else { out.serialize_str(&double::text(self.0)) }
    }
}

impl<'de> Deserialize<'de> for Score {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let score = double::parse(&Text::deserialize(input)?.0);
        score.map(Self).ok_or_else(|| de::Error::custom("a score must be a number, \"inf\" or \"-inf\""))
    }
}

impl<'de> Deserialize<'de> for Time {
    /// Tools for tables write integers with a fraction or an exponent. A time in seconds would silently drop its key.
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        const MARCH_1973_MS: u64 = 100_000_000_000;
        let text = Text::deserialize(input)?.0;
        let ms =
            number(&text).or_else(|| number::<f64>(&text).filter(|ms| ms.is_finite()).map(|ms| ms as u64));
        let error = || de::Error::custom("a time must be in milliseconds since 1970, such as 1800000000000");
        ms.filter(|ms| *ms >= MARCH_1973_MS).map(Self).ok_or_else(error)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&id_text(self.0))
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let id = parse_id(&Text::deserialize(input)?.0);
        id.map(Self).ok_or_else(|| de::Error::custom("an id must have two numbers, as in \"5-1\""))
    }
}

impl<T: Serialize> Serialize for Pairs<T> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if self.0.iter().all(|(name, _)| name.readable().is_some()) {
            out.collect_map(self.0.iter().map(|(name, value)| (name, value)))
        } else {
            self.0.serialize(out)
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Pairs<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(PairsVisitor(PhantomData))
    }
}

struct PairsVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for PairsVisitor<T> {
    type Value = Pairs<T>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object, or an array of pairs")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs<T>, A::Error> {
        let pairs = std::iter::from_fn(|| map.next_entry::<String, T>().transpose());
        pairs
            .map(|pair| pair.map(|(name, value)| (Text(name.into()), value)))
            .collect::<Result<_, _>>()
            .map(Pairs)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut pairs: A) -> Result<Pairs<T>, A::Error> {
        std::iter::from_fn(|| pairs.next_element().transpose()).collect::<Result<_, _>>().map(Pairs)
    }
}
