//! The settings for Sentinel clients.

use anyhow::bail;
use slipring_node::SettingError;

use super::Settings;

impl Settings {
    /// How the node answers Sentinel clients. `port` is the bound Sentinel port.
    pub(crate) fn sentinel(&self, port: Option<u16>) -> anyhow::Result<slipring_redis::SentinelSettings> {
        let name = &self.sentinel_master;
        // Spaces and commas separate the name from other fields, in events and in INFO.
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',') {
            bail!(SettingError::of_value(
                "sentinel_master",
                name,
                "must be one word of ASCII without commas, such as mymaster"
            ));
        }
        if self.sentinel_anonymous && port.is_none() {
            bail!(SettingError::new(
                "sentinel_anonymous",
                "applies only to the Sentinel port; set sentinel_port too"
            ));
        }
        let mut sentinel = slipring_redis::SentinelSettings::default();
        sentinel.master_name.clone_from(name);
        sentinel.port = port;
        sentinel.is_anonymous = self.sentinel_anonymous;
        sentinel.redelivers_pops = self.redeliver_pops;
        Ok(sentinel)
    }
}
