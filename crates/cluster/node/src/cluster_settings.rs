//! The settings that belong to the cluster, and their values on one node.
//!
//! The founder stores them in the layout. An upgraded cluster stores each one as soon as all its members agree on it, and until then
//! each member uses its own value.
//!
//! Invariant: no setting keeps a member from starting. If its own value differs, it uses the cluster's, and raises an alert.

use std::sync::Arc;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use slipring_model::{NodeId, Pattern};
use slipring_ring::{Layout, SettingValues};
use slipring_wire::OwnStatus;

use crate::settings::SettingError;

/// The time after which a new cluster gives up a silent member. It outlasts a reboot, and the update of an operating system.
pub const REPLACE_AFTER_MS_DEFAULT: u64 = 30 * 60 * 1_000;
const REPLACE_AFTER_MS_RANGE: std::ops::RangeInclusive<u64> = 1_000..=2_592_000_000;
/// The most bytes of the name of a region.
pub const REGION_BYTES_MAX: usize = 64;
/// The most bytes of one setting as JSON, because every layout contains it.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// For these settings, the cluster has only a default: the value of a node overrides it.
const DEFAULTS_ONLY: [&str; 2] = ["serve_alone", "leave_on_stop"];

/// The settings of a cluster. The defaults of this type are those of a cluster that stores none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// The milliseconds after which a silent member is given up. 0 for never.
    pub replace_after_ms: u64,
    /// The region, as other clusters and clients see it. May be empty.
    pub region: String,
    /// The system whose replies the older HTTP routes give.
    pub dialect: Dialect,
    /// The names under which Sentinel clients ask for their master, with commas between them.
    pub sentinel_master: String,
    /// Whether nodes without a Sentinel port report the roles that Sentinel names.
    pub sentinel_roles: bool,
    /// Whether an element of `BLPOP` or `BRPOP` returns to its list if the reply may not have left the node.
    pub redeliver_pops: bool,
    /// The patterns of the lists to which that applies. Without any, it applies to all.
    pub redeliver_keys: Vec<String>,
    /// Whether a node serves its buckets with one acknowledgement after a restart without a majority.
    pub serve_alone: bool,
    /// Whether a node leaves the cluster when it stops.
    pub leave_on_stop: bool,
}

/// The system whose replies a node gives, where the older systems differ from each other or from Slipring's own routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Dialect {
    /// Serves the clients of all three at once, with the status codes of `/v1`.
    Slipring,
    /// `/kv` returns strings without quotes, and an empty body for a missing key.
    PeerRing,
    /// `/kv` returns JSON, and `None` for a missing key.
    Dnd,
    /// A change in `/cache` waits for all reachable copies, or stays on one node.
    Disperse,
    /// `/peers` and `/clusters` show regions as the ids of clusters, and multiaddresses. A new bucket of names has the most copies.
    Replicator,
}

/// One setting of the cluster, for operators.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SettingStatus {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: Value,
    /// Whether the cluster stores it. Otherwise the value is that of the node that answers.
    pub is_stored: bool,
}

/// The values with which a node starts.
#[derive(Clone, Debug, Default)]
pub struct ChosenSettings {
    /// Those that its operator has set.
    pub own: SettingValues,
    /// Further ones for a cluster that it founds.
    pub founding: SettingValues,
}

/// The settings that one node works with.
pub(crate) struct EffectiveSettings {
    pub(crate) own: SettingValues,
    current: RwLock<Arc<ClusterSettings>>,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            replace_after_ms: 0,
            region: String::new(),
            dialect: Dialect::Slipring,
            sentinel_master: "mymaster".to_owned(),
            sentinel_roles: false,
            redeliver_pops: false,
            redeliver_keys: Vec::new(),
            serve_alone: false,
            leave_on_stop: false,
        }
    }
}

impl ClusterSettings {
    /// All values, by their names.
    #[must_use]
    pub fn values(&self) -> SettingValues {
        serde_json::from_value(serde_json::json!(self)).expect("the fields have names")
    }

    /// Whether the value of a node overrides that of its cluster.
    #[must_use]
    pub fn is_default_only(name: &str) -> bool {
        DEFAULTS_ONLY.contains(&name)
    }

    /// The names of the master for Sentinel clients.
    pub fn master_names(&self) -> impl Iterator<Item = &str> {
        self.sentinel_master.split(',')
    }

    /// These settings with one other value.
    ///
    /// # Errors
    /// The rule that the value breaks, as the end of a sentence about the setting.
    pub fn with(&self, name: &str, value: &Value) -> Result<Self, String> {
        let mut values = self.values();
        let Some(former) = values.insert(name.to_owned(), value.clone()) else {
            let names: Vec<String> = self.values().into_keys().collect();
            return Err(format!("is no setting of the cluster; it has {}", names.join(", ")));
        };
        let changed: Self = serde_json::from_value(serde_json::json!(values)).map_err(|_| match former {
            _ if name == "dialect" => "must be slipring, peer-ring, dnd, disperse or replicator",
            Value::Bool(_) => "must be true or false",
            Value::Number(_) => "must be a whole number",
            Value::Array(_) => "must be a list of texts",
            _ => "must be a text",
        })?;
        if value.to_string().len() > VALUE_BYTES_MAX {
            return Err(format!("must have at most {VALUE_BYTES_MAX} bytes"));
        }
        changed.check().map(|()| changed)
    }

    /// Checks a value of a setting that a node starts with.
    ///
    /// # Errors
    /// The value breaks a rule.
    pub fn check_value(name: &'static str, value: &Value) -> Result<(), SettingError> {
        let checked = Self::default().with(name, value);
        checked.map(drop).map_err(|rule| SettingError::of_value(name, format_args!("{value}"), rule))
    }

    fn check(&self) -> Result<(), String> {
        if self.replace_after_ms != 0 && !REPLACE_AFTER_MS_RANGE.contains(&self.replace_after_ms) {
            return Err(format!("must lie in {REPLACE_AFTER_MS_RANGE:?}, or be 0"));
        }
        if self.region.len() > REGION_BYTES_MAX || self.region.chars().any(char::is_control) {
            return Err(format!(
                "must have at most {REGION_BYTES_MAX} bytes and no control character, such as eu-west"
            ));
        }
        for (index, name) in self.master_names().enumerate() {
            // Spaces separate the name from other fields in events.
            let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
            if !is_word || self.master_names().take(index).any(|earlier| earlier == name) {
                let rule = "must be one word of ASCII, or different words with commas between, such as mymaster or cache,jobs";
                return Err(rule.to_owned());
            }
        }
        if self.redeliver_keys.iter().any(|pattern| Pattern::read(pattern.as_bytes()).is_err()) {
            return Err("has a pattern that is too long; shorten it".to_owned());
        }
        Ok(())
    }

    /// The settings of a node with these own values, in the cluster of a layout.
    pub(crate) fn of(layout: &Layout, own: &SettingValues) -> Self {
        let overriding = own.iter().filter(|(name, _)| Self::is_default_only(name));
        // A later release may have stored a setting or a value that this one does not know.
        let change =
            |settings: Self, (name, value): (&String, &Value)| settings.with(name, value).unwrap_or(settings);
        own.iter().chain(layout.settings()).chain(overriding).fold(Self::default(), change)
    }
}

impl ChosenSettings {
    /// The own values that must be equal on all members.
    pub(crate) fn required(&self) -> SettingValues {
        required(&self.own)
    }

    /// All settings of a cluster that the node founds.
    pub(crate) fn of_new_cluster(&self) -> SettingValues {
        let defaults =
            ClusterSettings { replace_after_ms: REPLACE_AFTER_MS_DEFAULT, ..ClusterSettings::default() };
        defaults.values().into_iter().chain(self.founding.clone()).chain(self.required()).collect()
    }
}

pub(crate) fn required(values: &SettingValues) -> SettingValues {
    values.clone().into_iter().filter(|(name, _)| !ClusterSettings::is_default_only(name)).collect()
}

impl EffectiveSettings {
    pub(crate) fn new(own: SettingValues, layout: &Layout) -> Self {
        let settings = Self { current: RwLock::new(Arc::new(ClusterSettings::of(layout, &own))), own };
        for difference in settings.differences(layout) {
            tracing::warn!("this node {difference}");
        }
        settings
    }

    pub(crate) fn get(&self) -> Arc<ClusterSettings> {
        Arc::clone(&self.current.read())
    }

    pub(crate) fn adopt(&self, before: &Layout, layout: &Layout) {
        if before.settings() != layout.settings() {
            *self.current.write() = Arc::new(ClusterSettings::of(layout, &self.own));
        }
    }

    /// The values of this node that must be equal on all members, and that the layout does not store.
    pub(crate) fn unstored(&self, layout: &Layout) -> SettingValues {
        let mut values = required(&self.get().values());
        values.retain(|name, _| !layout.settings().contains_key(name));
        values
    }

    /// The own values that have no effect, as the ends of sentences about this node.
    pub(crate) fn differences(&self, layout: &Layout) -> Vec<String> {
        let difference = |(name, own): (String, Value)| {
            let stored = layout.settings().get(&name).filter(|stored| **stored != own)?;
            Some(format!(
                "was started with {name} = {own}, and uses the cluster's {name} = {stored}; remove that setting before its next \
                 start, or change the cluster's with `slipring settings {name}=VALUE`"
            ))
        };
        required(&self.own).into_iter().filter_map(difference).collect()
    }
}

/// The alerts about settings that the layout does not store, and on which members disagree.
pub(crate) fn disagreements<'r>(reports: impl Iterator<Item = (NodeId, &'r OwnStatus)>) -> Vec<String> {
    let mut first_values = std::collections::BTreeMap::new();
    let mut alerts = std::collections::BTreeMap::new();
    for (node, report) in reports {
        for (name, value) in &report.settings {
            let (first, first_value) = *first_values.entry(name).or_insert((node, value));
            if first_value != value {
                alerts.entry(name).or_insert_with(|| {
                    format!(
                        "the members disagree on {name}: node {} has {first_value}, and node {} has {value}; choose for all with \
                         `slipring settings {name}=VALUE`",
                        first.short(),
                        node.short()
                    )
                });
            }
        }
    }
    alerts.into_values().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use slipring_model::{ClusterId, Versions};
    use slipring_ring::{NodeEntry, SETTINGS_LEVEL};
    use slipring_samples::{entry, node};

    use super::*;

    fn values(object: Value) -> SettingValues {
        serde_json::from_value(object).expect("an object")
    }

    fn founded(newest: u8, chosen: &ChosenSettings) -> Layout {
        let founder = NodeEntry { versions: Versions { oldest: newest - 1, newest }, ..entry(1) };
        Layout::found(ClusterId::default(), 2, (node(1), founder)).with_settings(chosen.of_new_cluster())
    }

    #[test]
    fn cluster_overrides_a_node_except_where_it_has_only_a_default() {
        let chosen = ChosenSettings {
            own: values(json!({ "sentinel_master": "jobs", "leave_on_stop": true })),
            founding: values(json!({ "serve_alone": true })),
        };
        let layout = founded(SETTINGS_LEVEL, &chosen);
        let inherited = ClusterSettings::of(&layout, &SettingValues::new());
        assert_eq!((inherited.sentinel_master.as_str(), inherited.replace_after_ms), ("jobs", 1_800_000));
        assert!(inherited.serve_alone && !inherited.leave_on_stop, "only the founder leaves at its stop");

        let own = values(json!({ "sentinel_master": "cache", "serve_alone": false }));
        let differing = EffectiveSettings::new(own, &layout);
        assert_eq!(*differing.get(), ClusterSettings { serve_alone: false, ..inherited });
        assert_eq!(differing.differences(&layout).len(), 1);
    }

    #[test]
    fn node_of_an_earlier_cluster_keeps_its_values_and_gives_up_nobody() {
        let layout = founded(SETTINGS_LEVEL - 1, &ChosenSettings::default());
        let settings = EffectiveSettings::new(values(json!({ "dialect": "dnd" })), &layout);
        assert_eq!(*settings.get(), ClusterSettings { dialect: Dialect::Dnd, ..ClusterSettings::default() });
        assert_eq!(settings.unstored(&layout).len(), 7);
    }

    #[test]
    fn invalid_value_names_its_rule() {
        for (name, value, rule) in [
            ("replace_after_ms", json!(999), "must lie in"),
            ("replace_after_ms", json!(-1), "whole number"),
            ("dialect", json!("redis"), "peer-ring"),
            ("sentinel_master", json!("a,a"), "different words"),
            ("redeliver_pops", json!("yes"), "true or false"),
            ("zone", json!("a"), "no setting of the cluster"),
        ] {
            let refused = ClusterSettings::default().with(name, &value).expect_err(name);
            assert!(refused.contains(rule), "{refused}");
        }
    }
}
