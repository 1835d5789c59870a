//! A transaction in JSON. Each key and each value is text, or base64 in a field that ends with `_base64`.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use slipring_coordination::txn::{Action, Condition, LIST_ITEMS_MAX, Operation, Test, Txn};
use slipring_http::{Failure, base64};

/// A transaction. `{ example = { if = [{ key = "greeting", exists = false }], then = [{ op = "put", key = "greeting",
/// value = "hello" }], else = [{ op = "get", key = "greeting" }] } }`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Body {
    /// The conditions. They see the keys as they were before the transaction. `{ maxItems = 1024 }`
    #[serde(rename = "if", default, deserialize_with = "short_list")]
    conditions: Vec<JsonCondition>,
    /// The operations that run if all conditions hold. Each sees the changes of those before it. `{ maxItems = 1024 }`
    #[serde(default, deserialize_with = "short_list")]
    then: Vec<JsonOperation>,
    /// The operations that run if a condition does not hold. `{ maxItems = 1024 }`
    #[serde(rename = "else", default, deserialize_with = "short_list")]
    otherwise: Vec<JsonOperation>,
}

/// A key, and exactly one test.
///
/// Component: `TxnCondition`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonCondition {
    key: Option<String>,
    /// Instead of key, for any bytes.
    key_base64: Option<String>,
    /// The key has this value.
    value: Option<String>,
    /// Instead of value, for any bytes.
    value_base64: Option<String>,
    /// Whether the key has a value.
    exists: Option<bool>,
    /// The last write of the key has this revision. A key without a value has revision 0. `{ minimum = 0 }`
    revision: Option<u64>,
}

/// An operation on one key.
///
/// Component: `TxnOperation`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonOperation {
    op: Op,
    key: Option<String>,
    /// Instead of key, for any bytes.
    key_base64: Option<String>,
    /// For put.
    value: Option<String>,
    /// Instead of value, for any bytes.
    value_base64: Option<String>,
    /// For put: the time to live, instead of the bucket's. `{ type = ["integer", "string"], minimum = 1 }`
    #[serde(default, deserialize_with = "slipring_input::field::milliseconds")]
    ttl_ms: Option<u64>,
    /// For add: the amount. A key without a value counts as 0.
    delta: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Get,
    Put,
    Delete,
    Add,
}

/// Reads the body of a request.
pub(super) fn parse(body: &[u8]) -> Result<Txn, Failure> {
    let read = || {
        let body: Body =
            serde_json::from_slice(body).map_err(|error| format!("{:.300}", error.to_string()))?;
        Ok(Txn {
            conditions: each("if", body.conditions, condition)?,
            then: each("then", body.then, operation)?,
            otherwise: each("else", body.otherwise, operation)?,
        })
    };
    read().map_err(|problem: String| {
        Failure::invalid(format!("the body is not a valid transaction: {problem}; nothing was changed"))
    })
}

/// Converts the items of a list. An error names the place of its item.
fn each<J, T>(list: &str, items: Vec<J>, convert: fn(J) -> Result<T, String>) -> Result<Vec<T>, String> {
    let item = |(index, item)| convert(item).map_err(|problem| format!("{list}[{index}] {problem}"));
    items.into_iter().enumerate().map(item).collect()
}

fn condition(json: JsonCondition) -> Result<Condition, String> {
    let key = bytes("key", json.key, json.key_base64)?.ok_or("needs key or key_base64")?;
    let test = match (bytes("value", json.value, json.value_base64)?, json.exists, json.revision) {
        (Some(value), None, None) => Test::Equals(value),
        (None, Some(true), None) => Test::Exists,
        (None, Some(false), None) => Test::Absent,
        (None, None, Some(revision)) => Test::Revision(revision),
        _ => return Err("needs exactly one of value, value_base64, exists and revision".to_owned()),
    };
    Ok(Condition { key, test })
}

fn operation(json: JsonOperation) -> Result<Operation, String> {
    let key = bytes("key", json.key, json.key_base64)?.ok_or("needs key or key_base64")?;
    let action = match (json.op, bytes("value", json.value, json.value_base64)?, json.ttl_ms, json.delta) {
        (Op::Get, None, None, None) => Ok(Action::Get),
        (Op::Delete, None, None, None) => Ok(Action::Delete),
        (Op::Put, Some(value), ttl_ms, None) => Ok(Action::Put { value, ttl_ms }),
        (Op::Add, None, None, Some(delta)) => Ok(Action::Add(delta)),
        (Op::Get | Op::Delete, ..) => Err("must have only op and a key"),
        (Op::Put, ..) => Err("needs value or value_base64, and must have no delta"),
        (Op::Add, ..) => Err("needs delta, and must have no value and no ttl_ms"),
    }?;
    Ok(Operation { key, action })
}

/// The bytes of a field that has a form for text and a form for base64.
fn bytes(name: &str, text: Option<String>, encoded: Option<String>) -> Result<Option<Bytes>, String> {
    match (text, encoded) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(encoded)) => match base64::decode(encoded.as_bytes()) {
            Some(bytes) => Ok(Some(bytes.into())),
            None => Err(format!("has a {name}_base64 that is not base64")),
        },
        (Some(_), Some(_)) => Err(format!("has both {name} and {name}_base64")),
    }
}

/// Reads a list, and stops at the limit. Three bytes of JSON can become an item with more than a hundred bytes.
fn short_list<'d, D: Deserializer<'d>, T: Deserialize<'d>>(list: D) -> Result<Vec<T>, D::Error> {
    list.deserialize_seq(ShortList(PhantomData))
}

struct ShortList<T>(PhantomData<T>);

impl<'d, T: Deserialize<'d>> Visitor<'d> for ShortList<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'d>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            if items.len() == LIST_ITEMS_MAX {
                return Err(A::Error::custom(format!(
                    "a list has more than {LIST_ITEMS_MAX} items; split it"
                )));
            }
            items.push(item);
        }
        Ok(items)
    }
}
