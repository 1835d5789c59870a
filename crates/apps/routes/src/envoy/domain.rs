//! The limits of a domain, in the format of Envoy's rate limit service.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, de};

use super::generated::v3::rate_limit_descriptor::Entry;
use super::generated::v3::rate_limit_response::rate_limit::Unit;

/// The limits of one domain.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Domain {
    domain: String,
    #[serde(default, deserialize_with = "distinct")]
    descriptors: Vec<Descriptor>,
}

/// An entry of a descriptor, its limit, and the entries that may follow.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Descriptor {
    key: String,
    /// Without a value, each value of the key has its own count.
    #[serde(default, deserialize_with = "exact")]
    value: Option<String>,
    pub(super) rate_limit: Option<Limit>,
    /// Whether requests beyond the limit pass.
    #[serde(default)]
    pub(super) shadow_mode: bool,
    #[serde(default, deserialize_with = "distinct")]
    descriptors: Vec<Self>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Limit {
    #[serde(default)]
    pub(super) name: String,
    #[serde(deserialize_with = "unit")]
    pub(super) unit: Unit,
    pub(super) requests_per_unit: u32,
}

impl Domain {
    /// The name that Envoy sends.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.domain
    }

    /// The descriptor that matches all of these entries. A value matches before a key without one.
    pub(super) fn find(&self, entries: &[Entry]) -> Option<&Descriptor> {
        let (mut level, mut found) = (&self.descriptors, None);
        for entry in entries {
            let find = |value| level.iter().find(|one| one.key == entry.key && one.value.as_deref() == value);
            let matching = find(Some(entry.value.as_str())).or_else(|| find(None))?;
            (level, found) = (&matching.descriptors, Some(matching));
        }
        found
    }
}

/// The length of a unit in milliseconds. A month has 30 days, and a year 365.
pub(super) fn length_ms(unit: Unit) -> Option<u64> {
    const DAY_MS: u64 = 86_400_000;
    Some(match unit {
        Unit::Unknown => return None,
        Unit::Second => 1_000,
        Unit::Minute => 60_000,
        Unit::Hour => 3_600_000,
        Unit::Day => DAY_MS,
        Unit::Week => 7 * DAY_MS,
        Unit::Month => 30 * DAY_MS,
        Unit::Year => 365 * DAY_MS,
    })
}

fn unit<'d, D: Deserializer<'d>>(from: D) -> Result<Unit, D::Error> {
    let text = String::deserialize(from)?;
    let unit = Unit::from_str_name(&text.to_uppercase()).filter(|unit| *unit != Unit::Unknown);
    unit.ok_or_else(|| de::Error::custom("the unit must be second, minute, hour, day, week, month or year"))
}

fn exact<'d, D: Deserializer<'d>>(from: D) -> Result<Option<String>, D::Error> {
    let value = Option::<String>::deserialize(from)?;
    match value {
        Some(text) if text.contains('*') => {
            Err(de::Error::custom("a value with * is not supported; list the values, or omit the value"))
        }
        value => Ok(value.filter(|text| !text.is_empty())),
    }
}

/// Descriptors of one level. Of two with the same key and value, only one would apply.
fn distinct<'d, D: Deserializer<'d>>(from: D) -> Result<Vec<Descriptor>, D::Error> {
    let descriptors = Vec::<Descriptor>::deserialize(from)?;
    let mut known = BTreeSet::new();
    match descriptors.iter().find(|one| !known.insert((&one.key, &one.value))) {
        Some(one) => {
            Err(de::Error::custom(format!("the descriptor with the key \"{}\" is there twice", one.key)))
        }
        None => Ok(descriptors),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(domain: &Domain, entries: &[(&str, &str)]) -> Option<u32> {
        let entry =
            |(key, value): &(&str, &str)| Entry { key: (*key).to_owned(), value: (*value).to_owned() };
        let entries: Vec<Entry> = entries.iter().map(entry).collect();
        domain.find(&entries)?.rate_limit.as_ref().map(|limit| limit.requests_per_unit)
    }

    #[test]
    fn descriptor_matches_at_every_level() {
        let limit = |count| json!({ "unit": "Day", "requests_per_unit": count });
        let domain = json!({ "domain": "messages", "descriptors": [
            { "key": "type", "value": "news", "descriptors": [{ "key": "number", "rate_limit": limit(5) }] },
            { "key": "number", "rate_limit": limit(100) },
            { "key": "number", "value": "911", "rate_limit": limit(0) },
        ] });
        let domain: Domain = serde_json::from_value(domain).expect("a domain");
        assert_eq!(found(&domain, &[("type", "news"), ("number", "7")]), Some(5));
        assert_eq!(
            [found(&domain, &[("number", "7")]), found(&domain, &[("number", "911")])],
            [Some(100), Some(0)]
        );
        for none in [&[][..], &[("type", "news")], &[("type", "other")], &[("number", "7"), ("type", "news")]]
        {
            assert_eq!(found(&domain, none), None, "{none:?}");
        }
    }

    #[test]
    fn limit_that_would_not_apply_is_refused() {
        let refusal = |descriptor| {
            let domain = json!({ "domain": "d", "descriptors": [descriptor] });
            serde_json::from_value::<Domain>(domain).expect_err("refused").to_string()
        };
        assert!(refusal(json!({ "key": "k", "value": "a*" })).contains("not supported"));
        assert!(refusal(json!({ "key": "k", "replaces": [] })).contains("replaces"));
        let twice = json!({ "key": "k", "descriptors": [{ "key": "l" }, { "key": "l", "value": "" }] });
        assert!(refusal(twice).contains("twice"));
        let limit = json!({ "unit": "eon", "requests_per_unit": 1 });
        assert!(refusal(json!({ "key": "k", "rate_limit": limit })).contains("minute"));
    }
}
