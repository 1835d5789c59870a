//! The log of a node, on standard error. Its filter can change while the node runs.

use std::io::IsTerminal;

use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, fmt, reload};

use crate::audit_log::AuditLog;
use crate::output::visible;
use crate::settings::Settings;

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

fn filter(settings: &Settings) -> anyhow::Result<Targets> {
    let log = &settings.log;
    log.parse().map_err(|error| anyhow::anyhow!("log = \"{log}\" is not a valid filter: {error}"))
}
