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
        .join(",")
        .parse()
        .map_err(|error| SettingError::of_value("log", log, format!("is not a valid filter: {error}")).into())
}
