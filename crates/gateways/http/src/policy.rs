//! The fields of a bucket's policy, as people write them.

use serde_json::{Map, Value};
use slipring_input::{Problem, duration, number, size};
use slipring_model::BucketPolicy;

use super::failure::Failure;

pub(super) fn preset(name: &str) -> Result<BucketPolicy, Failure> {
    BucketPolicy::preset(name).ok_or_else(|| {
        Failure::invalid(format!(
            "there is no preset \"{name}\": choose durable, cache, everywhere or strong"
        ))
    })
}

/// A valid policy that differs from `base` in these fields.
pub(super) fn changed(base: &BucketPolicy, changes: Map<String, Value>) -> Result<BucketPolicy, Failure> {
    let Ok(Value::Object(mut fields)) = serde_json::to_value(base) else {
        unreachable!("a policy is a struct")
    };
    for (name, value) in changes {
        let name = name.replace('-', "_");
        let value = match value.as_str() {
            Some(text) => read(&name, text)
                .map_err(|problem| Failure::invalid(format!("policy: {name} = \"{text:.40}\" {problem}")))?,
            None => value,
        };
        fields.insert(name, value);
    }
    let policy: BucketPolicy = serde_json::from_value(fields.into())
        .map_err(|error| Failure::invalid(format!("policy: {error}")))?;
    policy.validate().map_err(Failure::invalid)?;
    Ok(policy)
}

fn read(name: &str, text: &str) -> Result<Value, Problem> {
    let word = text.trim().to_ascii_lowercase();
    match name {
        "service" => Ok(text.into()),
        "max_bytes" => size::parse(text).map(Value::from),
        "ttl_ms" => duration::milliseconds(text).map(Value::from),
        "replicas" | "shards" | "read_acks" | "write_acks" if word != "all" => {
            number::parse::<u8>(text).map(Value::from)
        }
        _ => Ok(word.into()),
    }
}
