//! The log of a node, on standard error. Its filter can change while the node runs.

use std::io::IsTerminal;

use slipring_client::output::{note, visible};
use slipring_core::host::Settings;
use slipring_node::SettingError;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, fmt, reload};

use crate::audit_log::AuditLog;

/// The beginnings of the names of all modules that log.
const MODULES: [&str; 10] =
    ["slipring", "openraft", "h2", "hyper", "tonic", "tower", "hickory", "kube", "libp2p", "zookeeper"];

/// The names by which filters of earlier releases know some modules, each with the module's path.
const FORMER_MODULES: [(&str, &str); 5] = [
    ("slipring_channels", "slipring_node::channels"),
    ("slipring_consensus", "slipring_layout_group"),
    ("slipring_raft", "slipring_layout_group::engine"),
    ("slipring_shards", "slipring_raft_host"),
    ("slipring_traces", "slipring_peering::traces"),
];

/// The log of this process.
pub(crate) struct Log(reload::Handle<Targets, Registry>);

impl Log {
    pub(crate) fn start(settings: &Settings) -> anyhow::Result<Self> {
        let (filter, handle) = reload::Layer::new(filter(settings)?);
        // Logs in files and pipes must not contain colour codes.
        let may_colour = std::env::var_os("NO_COLOR").is_none_or(|text| text.is_empty());
        let logs = fmt::layer()
            .with_writer(std::io::stderr)
            .with_ansi(may_colour && std::io::stderr().is_terminal())
            .log_internal_errors(false);
        // A field may have the text of a client, which must neither control the terminal nor begin a line.
        let fields = fmt::format::debug_fn(|line, field, value| {
            let text = visible(&format!("{value:?}"));
            if field.name() == "message" { line.write_str(&text) } else { write!(line, "{field}={text}") }
        });
        let logs = match settings.log_format == "json" {
            true => logs.json().boxed(),
            false => logs.with_target(false).fmt_fields(fields.delimited(" ")).boxed(),
        };
        let audit = fmt::layer().json().with_writer(AuditLog::new(&settings.data)).log_internal_errors(false);
        let changes = Targets::new().with_target("slipring_audit", LevelFilter::INFO);
        tracing_subscriber::registry().with(logs.with_filter(filter)).with(audit.with_filter(changes)).init();
        Ok(Self(handle))
    }

    /// Uses the filter of other settings.
    pub(crate) fn follow(&self, settings: &Settings) -> anyhow::Result<()> {
        Ok(self.0.reload(filter(settings)?)?)
    }
}

/// The filter in the settings.
pub(crate) fn filter(settings: &Settings) -> anyhow::Result<Targets> {
    let log = &settings.log;
    let is_level = |part: &str| part.contains('=') || part.parse::<LevelFilter>().is_ok();
    let is_module = |part: &str| MODULES.iter().any(|module| part.starts_with(module));
    let parts: Vec<&str> = log.split(',').map(str::trim).collect();
    // Any other word would be the name of a module that does not exist, and so turn the whole log off.
    if !parts.iter().any(|part| is_level(part) || is_module(part)) {
        note!(
            "slipring: log = \"{log}\" names no level, so info counts; the levels are error, warn, info, debug and trace"
        );
        return Ok(Targets::new()
            .with_default(LevelFilter::INFO)
            .with_target("openraft", LevelFilter::ERROR));
    }
    parts
        .into_iter()
        .map(with_current_module)
        .flat_map(|part| [for_core(&part), Some(part)])
        .flatten()
        .collect::<Vec<_>>()
        .join(",")
        .parse()
        .map_err(|error| SettingError::of_value("log", log, format!("is not a valid filter: {error}")).into())
}

/// The same part for the library, if it selects the server. Earlier releases logged the start and the reload there.
fn for_core(part: &str) -> Option<String> {
    part.strip_prefix("slipring_server").map(|rest| format!("slipring_core{rest}"))
}

/// One part of a filter, in which a former name of a module is replaced.
fn with_current_module(part: &str) -> String {
    let name = part.split([':', '=']).next().unwrap_or(part);
    // A filter selects by prefix, so this name selected the shards too.
    let wanted = if name == "slipring_shard" { "slipring_shards" } else { name };
    match FORMER_MODULES.iter().find(|(former, _)| *former == wanted) {
        Some((_, current)) => part.replacen(name, current, 1),
        None => part.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_knows_modules_by_their_former_names() {
        for (part, current) in [
            ("slipring_shards=debug", "slipring_raft_host=debug"),
            ("slipring_shards::replica=trace", "slipring_raft_host::replica=trace"),
            ("slipring_shard", "slipring_raft_host"),
            ("slipring_raft::store=debug", "slipring_layout_group::engine::store=debug"),
            ("slipring_raft_host=debug", "slipring_raft_host=debug"),
            ("info", "info"),
        ] {
            assert_eq!(with_current_module(part), current);
        }
    }
}
