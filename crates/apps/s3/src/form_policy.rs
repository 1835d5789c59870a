//! The signed policy of an upload form.
//!
//! Invariant: a form passes only if every condition holds, and every field has a condition. The signature covers only the policy,
//! so a field without a condition would be the uploader's choice.
//! Source: Amazon S3 API Reference, "POST Policy".

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::error::{Code, Error, Result};
use crate::form_data::Fields;
use crate::text::{from_iso_time, number};

/// The fields that need no condition, besides those that begin with `x-ignore-`.
const EXEMPT: [&str; 4] = ["policy", "x-amz-signature", "signature", "awsaccesskeyid"];

/// Checks the fields against a policy in base64. Returns the allowed sizes of the file.
pub(crate) fn check(policy: &str, fields: &Fields, now_s: u64) -> Result<RangeInclusive<u64>> {
    let bytes = STANDARD.decode(policy.replace(['\r', '\n'], "")).map_err(|_| invalid("it is not base64"))?;
    let policy: Value =
        serde_json::from_slice(&bytes).map_err(|error| invalid(&format!("it is not JSON: {error}")))?;
    let end_s = policy.get("expiration").and_then(Value::as_str).and_then(from_iso_time);
    if now_s > end_s.ok_or_else(|| invalid("it needs an expiration such as 2030-01-01T12:00:00Z"))? {
        return Err(broken("the policy has expired"));
    }
    let conditions = policy.get("conditions").and_then(Value::as_array);
    let mut sizes = 0..=u64::MAX;
    let mut covered = BTreeSet::new();
    for condition in conditions.ok_or_else(|| invalid("it needs a list of conditions"))? {
        let unknown = || invalid(&format!("{:.200} is not a condition", condition.to_string()));
        if let Some(pairs) = condition.as_object().filter(|pairs| !pairs.is_empty()) {
            for (name, expected) in pairs {
                covered.insert(check_field(fields, "eq", name, expected)?);
            }
            continue;
        }
        match condition.as_array().map(Vec::as_slice) {
            Some([operator, least, most]) if operator == "content-length-range" => {
                let least = size(least, f64::ceil).ok_or_else(unknown)?;
                let most = size(most, f64::floor).ok_or_else(unknown)?;
                sizes = least.max(*sizes.start())..=most.min(*sizes.end());
            }
            Some([Value::String(operator), Value::String(name), expected]) => {
                let name = name.strip_prefix('$').ok_or_else(unknown)?;
                covered.insert(check_field(fields, operator, name, expected)?);
            }
            _ => return Err(unknown()),
        }
    }
    let is_allowed =
        |name: &str| covered.contains(name) || EXEMPT.contains(&name) || name.starts_with("x-ignore-");
    match fields.keys().find(|name| !is_allowed(name)) {
        Some(name) => Err(broken(&format!("no condition allows the field {name:.80}"))),
        None => Ok(sizes),
    }
}

/// A bound of a size. Programs compute it as in `2.5 * 1024 * 1024`, so it may have a fraction, which `round` removes.
fn size(bound: &Value, round: fn(f64) -> f64) -> Option<u64> {
    let text = bound.as_str();
    bound.as_u64().or_else(|| number(text?)).or_else(|| {
        let bytes = bound.as_f64().or_else(|| text?.parse().ok())?;
        (bytes.is_finite() && bytes >= 0.0).then(|| round(bytes) as u64)
    })
}

/// Returns the name of the field in lower case. A missing field counts as empty.
fn check_field(fields: &Fields, operator: &str, name: &str, expected: &Value) -> Result<String> {
    let name = name.to_ascii_lowercase();
    let value = fields.get(&name).map_or("", String::as_str);
    let expected =
        expected.as_str().ok_or_else(|| invalid(&format!("the condition on {name:.80} needs a string")))?;
    let holds = match operator.to_ascii_lowercase().as_str() {
        "eq" => value == expected,
        // A browser obeys the last type of a list, so `image/png,text/html` is no image.
        "starts-with" if name == "content-type" => {
            value.split(',').all(|kind| kind.trim().starts_with(expected))
        }
        "starts-with" => value.starts_with(expected),
        _ => return Err(invalid("the operators are eq, starts-with and content-length-range")),
    };
    if holds {
        Ok(name)
    } else {
        Err(broken(&format!("the field {name:.80} fails its condition {operator}")))
    }
}

fn invalid(reason: &str) -> Error {
    Code::InvalidPolicyDocument.because(format!("the policy of the form is invalid: {reason}"))
}

fn broken(reason: &str) -> Error {
    Code::AccessDenied.because(format!("the form breaks its policy: {reason}; nothing was changed"))
}
