//! Profiles: named sets of ordinary settings. Every other source overrides them.

use anyhow::bail;
use slipring_node::SettingError;

use super::list::Layer;

/// Stands for the node's port for peers in the value of a profile, so that several nodes can start in one folder.
const PEER_PORT: &str = "{peer_port}";
const DATA_OF_PORT: (&str, &str) = ("data", "slipring-data-{peer_port}");
/// The other systems have no Redis port, so their examples do not give each node its own.
const ANY_REDIS_PORT: (&str, &str) = ("redis_port", "0");
/// Database 1 is then the bucket `cache`.
const NO_DATABASES: (&str, &str) = ("databases", "0");
const QUORUMS: (&str, &str) = ("default_preset", "durable");

/// Each profile, with the names and values of its settings. `peer_port` comes before the values that use it.
const PROFILES: &[(&str, &[(&str, &str)])] = &[
    ("redis", &[("default_preset", "strong"), ("databases", "16")]),
    ("quorum", &[QUORUMS, NO_DATABASES]),
    (
        "peer-ring",
        &[
            ("dialect", "peer-ring"),
            ("default_quorum", "sloppy"),
            QUORUMS,
            NO_DATABASES,
            ("http_port", "4444"),
            ("peer_port", "4445"),
            ANY_REDIS_PORT,
            DATA_OF_PORT,
        ],
    ),
    (
        "dnd",
        &[
            ("dialect", "dnd"),
            ("default_preset", "everywhere"),
            ("serve_alone", "true"),
            NO_DATABASES,
            ("http_port", "6000"),
            ("peer_port", "5000"),
            ANY_REDIS_PORT,
            DATA_OF_PORT,
        ],
    ),
    (
        "disperse",
        &[
            ("dialect", "disperse"),
            QUORUMS,
            NO_DATABASES,
            ("cache_replicas", "all"),
            ("leave_on_stop", "true"),
            ("peer_port", "7946"),
            ANY_REDIS_PORT,
            DATA_OF_PORT,
        ],
    ),
    (
        "replicator",
        &[
            ("dialect", "replicator"),
            ("http_port", "8000"),
            ("peer_port", "7946"),
            ANY_REDIS_PORT,
            DATA_OF_PORT,
        ],
    ),
];

fn chosen<'l>(flags: &'l Layer, file: &'l Layer) -> Option<&'l str> {
    flags.profile.as_deref().or(file.profile.as_deref())
}

/// The setting for which the system of the chosen profile reads the variable PORT.
pub(super) fn meaning_of_port(flags: &Layer, file: &Layer) -> Option<&'static str> {
    match chosen(flags, file)? {
        "peer-ring" => Some("http_port"),
        "disperse" => Some("peer_port"),
        _ => None,
    }
}

/// Adds the settings of the chosen profile that `file` lacks. Returns their names.
pub(super) fn add(flags: &Layer, file: &mut Layer) -> Vec<&'static str> {
    let Some((_, settings)) = PROFILES.iter().find(|(name, _)| Some(*name) == chosen(flags, file)) else {
        return Vec::new();
    };
    let mut added = Vec::new();
    for (name, value) in *settings {
        if !file.has(name) {
            let port = flags.peer_port.or(file.peer_port).unwrap_or_default();
            file.set(name, &[value.replace(PEER_PORT, &port.to_string())])
                .expect("a profile has valid settings");
            added.push(*name);
        }
    }
    added
}

/// Checks the value of the setting `profile`.
pub(super) fn check(profile: &str) -> anyhow::Result<()> {
    let names: Vec<&str> = PROFILES.iter().map(|(name, _)| *name).collect();
    if !profile.is_empty() && !names.contains(&profile) {
        bail!(SettingError::of_value("profile", profile, format!("must be {}", names.join(" or "))));
    }
    Ok(())
}
