//! The settings of traces and metrics, from those of the node and from the variables of OpenTelemetry.

use std::time::Duration;

use slipring_telemetry::{Chosen, Config};

use super::{Origin, Settings};

impl Settings {
    /// The settings of the export.
    pub(crate) fn telemetry(&self, origins: &[Origin]) -> anyhow::Result<Config> {
        // The exporter reads the variables of OpenTelemetry itself, because their meanings depend on each other.
        let is_own = |origin: &Origin| origin.source != "default" && !origin.source.starts_with("OTEL_");
        let is_chosen = |name| origins.iter().any(|origin| origin.name == name && is_own(origin));
        let collector = self.collector()?.filter(|_| is_chosen("otlp"));
        // An empty URL turns the export off, also if variables name a collector.
        let is_off = is_chosen("otlp") && collector.is_none();
        let chosen = Chosen {
            collector,
            share: is_chosen("trace_share").then_some(self.trace_share),
            interval: is_chosen("otlp_interval_ms").then(|| Duration::from_millis(self.otlp_interval_ms)),
        };
        Ok(Config::new(&chosen, &|name| std::env::var(name).ok().filter(|_| !is_off)))
    }
}
