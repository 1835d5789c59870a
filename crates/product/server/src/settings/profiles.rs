//! Profiles: named sets of ordinary settings. Every other source overrides them.

use anyhow::bail;

use super::list::Layer;

/// Each profile, with the names and values of its settings.
const PROFILES: &[(&str, &[(&str, &str)])] =
    &[("redis", &[("default_preset", "strong"), ("databases", "16")])];

/// Adds the settings of the chosen profile that `file` lacks. Returns their names.
pub(super) fn add(flags: &Layer, file: &mut Layer) -> Vec<&'static str> {
    let chosen = flags.profile.as_deref().or(file.profile.as_deref());
    let Some((_, settings)) = PROFILES.iter().find(|(name, _)| Some(*name) == chosen) else {
        return Vec::new();
    };
    let mut added = Vec::new();
    for (name, value) in *settings {
        if !file.has(name) {
            file.set(name, &[(*value).to_owned()]).expect("a profile has valid settings");
            added.push(*name);
        }
    }
    added
}

/// Checks the value of the setting `profile`.
pub(super) fn check(profile: &str) -> anyhow::Result<()> {
    let names: Vec<&str> = PROFILES.iter().map(|(name, _)| *name).collect();
    if !profile.is_empty() && !names.contains(&profile) {
        bail!("profile = {profile:?} must be {}", names.join(" or "));
    }
    Ok(())
}
