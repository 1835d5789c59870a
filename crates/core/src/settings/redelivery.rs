//! The lists whose pops are redelivered.

use anyhow::bail;
use slipring_model::Pattern;
use slipring_node::SettingError;

use super::Settings;

impl Settings {
    /// The patterns of `redeliver_keys`. Without any, all lists are meant.
    pub(crate) fn redelivered_keys(&self) -> anyhow::Result<Vec<Pattern>> {
        let mut patterns = Vec::new();
        for text in self.redeliver_keys.iter().filter(|text| !text.is_empty()) {
            if !self.redeliver_pops {
                bail!(SettingError::new(
                    "redeliver_keys",
                    "only limits the redelivery; set redeliver_pops too"
                ));
            }
            let Ok(pattern) = Pattern::read(text.as_bytes()) else {
                bail!(SettingError::new("redeliver_keys", "has a pattern that is too long; shorten it"));
            };
            patterns.push(pattern);
        }
        Ok(patterns)
    }
}
