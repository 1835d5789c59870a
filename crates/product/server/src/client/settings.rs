//! `slipring settings`.

use anyhow::{Context, anyhow, ensure};
use serde_json::{Map, Value};
use slipring_client::output::{explain, say};
use slipring_local::grammar::{MILLISECONDS, SWITCH};
use slipring_node::{ClusterSettings, SettingStatus};

use super::{Client, at, plain, table};

const PATH: &str = "/v1/cluster/settings";

impl Client {
    /// Makes the changes, if there are any, and prints all settings.
    pub(crate) fn settings(&self, changes: &[String]) -> anyhow::Result<()> {
        let answer = if changes.is_empty() {
            self.ask_json("GET", PATH, None)?
        } else {
            self.ask_with_json("PATCH", PATH, &serde_json::to_vec(&values_of(changes)?)?)?.json()?
        };
        if self.is_json {
            say!("{answer}");
            return Ok(());
        }
        let settings: Vec<SettingStatus> = serde_json::from_value(at(&answer, "/settings").clone())?;
        let mut rows = table(&["setting", "value"]);
        for SettingStatus { name, value, .. } in &settings {
            let text = match value {
                Value::Array(elements) => elements.iter().map(plain).collect::<Vec<_>>().join(" "),
                value => plain(value),
            };
            rows.add_row([name.clone(), text]);
        }
        say!("{rows}");
        let unstored: Vec<&str> =
            settings.iter().filter(|one| !one.is_stored).map(|one| one.name.as_str()).collect();
        if !unstored.is_empty() {
            explain!(
                "these values are those of this node, until the upgrade has finished and all members agree, or you set them: {}",
                unstored.join(", ")
            );
        }
        Ok(())
    }
}

/// Reads each value in the grammar of its flag. The node rejects an unknown name, and lists the others.
fn values_of(changes: &[String]) -> anyhow::Result<Map<String, Value>> {
    let defaults = ClusterSettings::default().values();
    let mut values = Map::new();
    for change in changes {
        let (name, text) =
            change.split_once('=').with_context(|| format!("{change} must have the form NAME=VALUE"))?;
        let name = name.trim_start_matches('-').replace('-', "_");
        let is_list = defaults.get(&name).is_some_and(Value::is_array);
        ensure!(
            is_list || !values.contains_key(&name),
            "{name} is given twice; nothing was changed: give it one value"
        );
        let invalid = |problem| anyhow!("{name} {problem}");
        let value = match defaults.get(&name) {
            Some(Value::Bool(_)) => (SWITCH.read)(text).map_err(invalid)?.into(),
            Some(Value::Number(_)) => (MILLISECONDS.read)(text).map_err(invalid)?.into(),
            Some(Value::Array(_)) => {
                let mut elements = values.get(&name).and_then(Value::as_array).cloned().unwrap_or_default();
                elements.extend((!text.is_empty()).then(|| text.into()));
                Value::Array(elements)
            }
            _ => text.into(),
        };
        values.insert(name, value);
    }
    Ok(values)
}
