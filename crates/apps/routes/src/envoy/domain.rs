//! The limits of a domain, in the format of Envoy's rate limit service.
//!
//! A number or a flag may come as text, because YAML does not say whether `value: 1` is one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, de};
use serde_json::Value;

use super::generated::v3::rate_limit_descriptor::Entry;
use super::generated::v3::rate_limit_response::rate_limit::Unit;

/// The domains of a node. Clones share them, so that a program can replace them while the node serves.
#[derive(Clone, Debug)]
pub struct Domains(Arc<RwLock<Arc<[Domain]>>>);

/// The limits of one domain.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Domain {
    #[serde(deserialize_with = "not_empty")]
    domain: String,
    #[serde(default)]
    descriptors: Level,
}

/// The descriptors for one entry of a request, by their key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Vec<Descriptor>")]
struct Level(BTreeMap<String, Values>);

/// The descriptors of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Values {
    /// In a box, because a map has room for many values even if it holds one.
    by_value: BTreeMap<String, Box<Descriptor>>,
    /// The values with `*`, in the order of the file.
    patterns: Vec<String>,
}

/// An entry of a descriptor, its limit, and the entries that may follow.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Descriptor {
    #[serde(deserialize_with = "not_empty")]
    pub(super) key: String,
    /// If it is empty or has a `*`, each matching value has its own count.
    #[serde(default)]
    pub(super) value: String,
    pub(super) rate_limit: Option<Limit>,
    /// Whether requests beyond the limit pass.
    #[serde(default)]
    pub(super) shadow_mode: Flag,
    /// Whether requests beyond the limit pass as long as another quota has room.
    #[serde(default)]
    pub(super) quota_mode: Flag,
    /// Whether the metrics show the values of all entries.
    #[serde(default)]
    pub(super) detailed_metric: Flag,
    /// Whether the metrics show the value of this entry.
    #[serde(default)]
    pub(super) value_to_metric: Flag,
    /// Whether all values that match the pattern share one count.
    #[serde(default)]
    share_threshold: Flag,
    /// The original returns this only with a setting that Slipring does not have.
    #[serde(default, rename = "metadata", deserialize_with = "ignored")]
    _metadata: (),
    #[serde(default)]
    descriptors: Level,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "WrittenLimit")]
pub(super) struct Limit {
    pub(super) name: String,
    /// The unit and its requests. `None` for `unlimited`.
    pub(super) rate: Option<(Unit, u32)>,
    /// The limits that do not apply in a request with this one.
    pub(super) replaces: Vec<Replaced>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct WrittenLimit {
    name: String,
    unit: String,
    requests_per_unit: Option<Value>,
    unlimited: Flag,
    replaces: Vec<Replaced>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Replaced {
    #[serde(deserialize_with = "not_empty")]
    pub(super) name: String,
}

/// True or false, also in the words of YAML 1.1, which the original reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Flag(pub(super) bool);

impl Domains {
    /// Uses other limits from the next request on. The counts stay.
    pub fn replace(&self, domains: Vec<Domain>) {
        *self.0.write() = domains.into();
    }

    pub(super) fn current(&self) -> Arc<[Domain]> {
        Arc::clone(&self.0.read())
    }
}

impl From<Vec<Domain>> for Domains {
    fn from(domains: Vec<Domain>) -> Self {
        Self(Arc::new(RwLock::new(domains.into())))
    }
}

impl Domain {
    /// The name that Envoy sends.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.domain
    }

    /// The descriptor that matches each of these entries. `None` if one of them has none.
    pub(super) fn find(&self, entries: &[Entry]) -> Option<Vec<&Descriptor>> {
        let (mut level, mut path) = (&self.descriptors, Vec::new());
        for entry in entries {
            let matching = level.0.get(&entry.key)?.find(&entry.value)?;
            level = &matching.descriptors;
            path.push(matching);
        }
        Some(path)
    }
}

impl Values {
    /// The same value matches first, then the first pattern, then the key without a value.
    fn find(&self, value: &str) -> Option<&Descriptor> {
        let exact = self.by_value.get(value).filter(|_| !value.is_empty());
        let by_pattern = || self.by_value.get(self.patterns.iter().find(|pattern| matches(pattern, value))?);
        exact.or_else(by_pattern).or_else(|| self.by_value.get("")).map(AsRef::as_ref)
    }
}

impl Descriptor {
    /// The value under which all matching values count, if they share a count.
    pub(super) fn shared_value(&self) -> Option<&String> {
        self.share_threshold.0.then_some(&self.value)
    }
}

impl TryFrom<Vec<Descriptor>> for Level {
    type Error = String;

    fn try_from(descriptors: Vec<Descriptor>) -> Result<Self, String> {
        let mut level = Self::default();
        for descriptor in descriptors {
            let (key, value) = (descriptor.key.clone(), descriptor.value.clone());
            let values = level.0.entry(key.clone()).or_default();
            if value.contains('*') {
                values.patterns.push(value.clone());
            } else if descriptor.share_threshold.0 {
                return Err(format!(
                    "the descriptor with the key {key:?} has share_threshold, but no * in its value"
                ));
            }
            if values.by_value.insert(value.clone(), Box::new(descriptor)).is_some() {
                return Err(format!(
                    "the descriptor with the key {key:?} and the value {value:?} is there twice"
                ));
            }
        }
        Ok(level)
    }
}

impl TryFrom<WrittenLimit> for Limit {
    type Error = &'static str;

    fn try_from(written: WrittenLimit) -> Result<Self, Self::Error> {
        let WrittenLimit { name, unit, requests_per_unit, unlimited, replaces } = written;
        if replaces.iter().any(|replaced| replaced.name == name) {
            return Err("a limit cannot replace itself");
        }
        let unit = Unit::from_str_name(&unit.to_uppercase()).filter(|unit| *unit != Unit::Unknown);
        let count = requests_per_unit.and_then(|count| text_of(count).replace('_', "").parse().ok());
        let rate = match (unlimited.0, unit) {
            (true, None) => None,
            (true, Some(_)) => return Err("a limit with `unlimited` has no unit"),
            (false, None) => return Err("the unit must be second, minute, hour, day, week, month or year"),
            (false, Some(unit)) => {
                Some((unit, count.ok_or("requests_per_unit must be a number from 0 to 4294967295")?))
            }
        };
        Ok(Self { name, rate, replaces })
    }
}

impl TryFrom<Value> for Flag {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        slipring_input::boolean::parse(&text_of(value)).map(Self).map_err(|_| "this must be true or false")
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

/// Whether a value matches a pattern with at least one `*`, which stands for any text.
fn matches(pattern: &str, value: &str) -> bool {
    let mut parts = pattern.split('*');
    let (first, last) = (parts.next().unwrap_or_default(), parts.next_back().unwrap_or_default());
    let middle = value.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    middle.and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

fn text_of(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

fn not_empty<'d, D: Deserializer<'d>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    if text.is_empty() { Err(de::Error::custom("this must not be empty")) } else { Ok(text) }
}

fn ignored<'d, D: Deserializer<'d>>(from: D) -> Result<(), D::Error> {
    IgnoredAny::deserialize(from).map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(domain: &Domain, entries: &[(&str, &str)]) -> Option<u32> {
        let entry =
            |(key, value): &(&str, &str)| Entry { key: (*key).to_owned(), value: (*value).to_owned() };
        let entries: Vec<Entry> = entries.iter().map(entry).collect();
        Some(domain.find(&entries)?.last()?.rate_limit.as_ref()?.rate?.1)
    }

    #[test]
    fn descriptor_matches_at_every_level() {
        let limit = |count| json!({ "unit": "Day", "requests_per_unit": count });
        let domain = json!({ "domain": "messages", "descriptors": [
            { "key": "type", "value": "news", "descriptors": [{ "key": "number", "rate_limit": limit(5) }] },
            { "key": "number", "rate_limit": limit(100) },
            { "key": "number", "value": "9*", "rate_limit": limit(9) },
            { "key": "number", "value": "*1", "rate_limit": limit(1) },
            { "key": "number", "value": "911", "rate_limit": limit(0) },
        ] });
        let domain: Domain = serde_json::from_value(domain).expect("a domain");
        assert_eq!(found(&domain, &[("type", "news"), ("number", "7")]), Some(5));
        let numbers = ["7", "911", "91", "21", ""].map(|number| found(&domain, &[("number", number)]));
        assert_eq!(numbers, [100, 0, 9, 1, 100].map(Some));
        for none in [&[][..], &[("type", "news")], &[("type", "other")], &[("number", "7"), ("type", "news")]]
        {
            assert_eq!(found(&domain, none), None, "{none:?}");
        }
    }

    #[test]
    fn pattern_matches_as_a_search_of_all_splits_does() {
        fn model(pattern: &[u8], value: &[u8]) -> bool {
            match pattern.split_first() {
                None => value.is_empty(),
                Some((b'*', rest)) => (0..=value.len()).any(|at| model(rest, &value[at..])),
                Some((byte, rest)) => value.first() == Some(byte) && model(rest, &value[1..]),
            }
        }
        let mut rng = fastrand::Rng::with_seed(1);
        let mut text = |letters: &[char], most| -> String {
            (0..rng.usize(..most)).filter_map(|_| rng.choice(letters)).collect()
        };
        for _ in 0..5_000 {
            let pattern = format!("{}*{}", text(&['a', 'b', '*'], 4), text(&['a', 'b', '*'], 4));
            let value = text(&['a', 'b'], 7);
            assert_eq!(
                matches(&pattern, &value),
                model(pattern.as_bytes(), value.as_bytes()),
                "{pattern} {value}"
            );
        }
    }

    #[test]
    fn limit_that_would_not_apply_is_refused() {
        let limit = |limit| json!({ "key": "k", "rate_limit": limit });
        let replacing =
            |name| limit(json!({ "name": "a", "unlimited": true, "replaces": [{ "name": name }] }));
        for (descriptor, reason) in [
            (json!({ "key": "" }), "empty"),
            (json!({ "key": "k", "replaces": [] }), "replaces"),
            (json!({ "key": "k", "shadow_mode": "maybe" }), "true or false"),
            (json!({ "key": "k", "value": "v", "share_threshold": true }), "no *"),
            (json!({ "key": "k", "descriptors": [{ "key": "l" }, { "key": "l", "value": "" }] }), "twice"),
            (limit(json!({ "unit": "eon", "requests_per_unit": 1 })), "minute"),
            (limit(json!({ "unit": "day", "requests_per_unit": -1 })), "a number"),
            (limit(json!({ "unit": "day" })), "a number"),
            (limit(json!({ "unit": "day", "unlimited": true })), "no unit"),
            (replacing("a"), "itself"),
            (replacing(""), "empty"),
        ] {
            let domain = json!({ "domain": "d", "descriptors": [descriptor] });
            let refusal = serde_json::from_value::<Domain>(domain).expect_err("refused").to_string();
            assert!(refusal.contains(reason), "{refusal}");
        }
        assert!(serde_json::from_value::<Domain>(json!({ "domain": "" })).is_err());
    }
}
