//! Environment variables besides those of the flags: those of other tools, empty ones and misspelled ones.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;

use super::list::Layer;
use super::{is_name, profiles};

/// The settings for which an empty value means "none", so that it replaces the value of the next source.
const EMPTY_MEANS_NONE: [&str; 11] = [
    "name",
    "join",
    "announce",
    "rendezvous",
    "token",
    "follow",
    "otlp",
    "advertise",
    "advertise_redis",
    "advertise_redis_cluster",
    "advertise_http",
];
/// The most wrong letters of a name that gets a suggestion.
const TYPING_ERRORS_MAX: usize = 3;

/// A setting, a variable of another tool for it, and the check whether a value is meant for a node.
pub(super) type OtherVariable = (&'static str, &'static str, fn(&str) -> bool);

/// The variables that a node may read. Empty unless its program has asked for them.
#[derive(Clone, Default)]
pub(crate) struct Environment(pub(crate) BTreeMap<String, String>);

impl Environment {
    /// The variables of this process.
    pub(crate) fn of_process() -> Self {
        let as_text =
            |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
        Self(std::env::vars_os().filter_map(as_text).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }
}

impl fmt::Debug for Environment {
    /// A variable may contain a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// Whether an empty value is a value. Otherwise it counts as missing.
#[must_use]
pub fn counts_if_empty(setting: &str) -> bool {
    EMPTY_MEANS_NONE.contains(&setting)
}

/// The next step for a name that does not exist.
pub fn suggestion(wrong: &str, known: &[impl Borrow<str>]) -> String {
    match nearest(wrong, known.iter().map(Borrow::borrow)) {
        Some(name) => format!("did you mean {name}?"),
        None => "`slipring start --help` lists all".to_owned(),
    }
}

/// The known name of which `wrong` may be a misspelling.
pub(super) fn nearest<'k>(wrong: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    let (distance, name) = known.map(|name| (strsim::damerau_levenshtein(wrong, name), name)).min()?;
    (distance <= TYPING_ERRORS_MAX).then_some(name)
}

/// Adds the variables of other tools to `file`, for settings that no layer has. Returns these settings and their variables.
pub(super) fn add_others(
    own: &Layer,
    file: &mut Layer,
    environment: &Environment,
) -> Vec<(&'static str, &'static str)> {
    let is_port: fn(&str) -> bool = |text| text.parse::<u16>().is_ok();
    let is_there = |variable| environment.get(variable).is_some_and(|value| is_port(&value));
    // Platforms set PORT alone, for clients. Disperse sets both, and means the port for peers.
    let is_for_peers =
        is_there("PORT") && is_there("HTTP_PORT") && !own.has("peer_port") && !file.has("peer_port");
    let usual_port = if is_for_peers { "peer_port" } else { "redis_port" };
    // Other programs use these names too, so a value of another form is ignored. Without PEER, the node would found a cluster.
    let others: [OtherVariable; 4] = [
        ("name", "NODE_NAME", is_name),
        ("join", "PEER", |_| true),
        (profiles::meaning_of_port(own, file).unwrap_or(usual_port), "PORT", is_port),
        ("http_port", "HTTP_PORT", is_port),
    ];
    #[cfg(feature = "telemetry")]
    let others = others.into_iter().chain(super::telemetry::VARIABLES);
    let mut added = Vec::new();
    for (setting, variable, has_form) in others {
        let value = environment.get(variable).filter(|value| !value.is_empty() && has_form(value));
        if value.is_some_and(|value| !file.has(setting) && file.set(setting, &[value]).is_ok()) {
            added.push((setting, variable));
        }
    }
    if is_for_peers {
        // No variable of Disperse has this port, and several nodes may share the machine.
        file.redis_port.get_or_insert_with(|| {
            added.push(("redis_port", "HTTP_PORT and PORT"));
            0
        });
    }
    added
}
