//! The settings for Sentinel clients.

use anyhow::bail;
use slipring_node::SettingError;

use super::Settings;

impl Settings {
    /// How the node answers Sentinel clients. `port` is the bound Sentinel port.
    pub(crate) fn sentinel(&self, port: Option<u16>) -> anyhow::Result<slipring_redis::SentinelSettings> {
        let mut names: Vec<String> = Vec::new();
        for name in self.sentinel_master.split(',') {
            // Spaces separate the name from other fields in events.
            let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
            if !is_word || names.iter().any(|earlier| earlier == name) {
                bail!(SettingError::of_value(
                    "sentinel_master",
                    &self.sentinel_master,
                    "must be one word of ASCII, or different words with commas between, such as mymaster or cache,jobs"
                ));
            }
            names.push(name.to_owned());
        }
        if self.sentinel_anonymous && port.is_none() {
            bail!(SettingError::new(
                "sentinel_anonymous",
                "applies only to the Sentinel port; set sentinel_port too"
            ));
        }
        let mut sentinel = slipring_redis::SentinelSettings::default();
        // `split` returns at least one part.
        sentinel.master_name = names.remove(0);
        sentinel.other_master_names = names;
        sentinel.reports_roles = port.is_some() || self.sentinel_roles;
        sentinel.port = port;
        sentinel.is_anonymous = self.sentinel_anonymous;
        sentinel.redelivers_pops = self.redeliver_pops;
        Ok(sentinel)
    }
}
