//! The settings of traces and metrics, from those of the node and from the variables of OpenTelemetry.

use std::time::Duration;

use anyhow::{Context, bail};
use slipring_node::SettingError;
use slipring_telemetry::{Chosen, Collector, Config, INTERVALS_MS, SHARES};

use super::variables::OtherVariable;
use super::{Origin, Settings};

/// The variables of OpenTelemetry that stand for a setting.
pub(super) const VARIABLES: [OtherVariable; 3] = [
    ("otlp", "OTEL_EXPORTER_OTLP_ENDPOINT", |url| url.parse::<Collector>().is_ok()),
    ("otlp_interval_ms", "OTEL_METRIC_EXPORT_INTERVAL", |ms| {
        ms.parse().is_ok_and(|ms| INTERVALS_MS.contains(&ms))
    }),
    ("trace_share", "OTEL_TRACES_SAMPLER_ARG", |share| {
        share.parse().is_ok_and(|share| SHARES.contains(&share))
    }),
];

impl Settings {
    /// The collector for traces and metrics, if one is set.
    pub(crate) fn collector(&self) -> anyhow::Result<Option<Collector>> {
        if !SHARES.contains(&self.trace_share) {
            bail!(SettingError::of_value(
                "trace_share",
                format_args!("{}", self.trace_share),
                "must be 0 to 1"
            ));
        }
        if !INTERVALS_MS.contains(&self.otlp_interval_ms) {
            bail!(SettingError::of_value(
                "otlp_interval_ms",
                self.otlp_interval_ms,
                "must be 100 to 3,600,000"
            ));
        }
        let url = Some(&self.otlp).filter(|url| !url.is_empty());
        url.map(|url| url.parse().context(SettingError::naming("otlp"))).transpose()
    }

    /// The settings of the export.
    pub(crate) fn telemetry(&self) -> anyhow::Result<Config> {
        // The exporter reads the variables of OpenTelemetry itself, because their meanings depend on each other.
        let is_own = |origin: &Origin| origin.source != "default" && !origin.source.starts_with("OTEL_");
        let is_chosen = |name| self.origins.iter().any(|origin| origin.name == name && is_own(origin));
        let collector = self.collector()?.filter(|_| is_chosen("otlp"));
        // An empty URL turns the export off, also if variables name a collector.
        let is_off = is_chosen("otlp") && collector.is_none();
        let chosen = Chosen {
            collector,
            share: is_chosen("trace_share").then_some(self.trace_share),
            interval: is_chosen("otlp_interval_ms").then(|| Duration::from_millis(self.otlp_interval_ms)),
        };
        Ok(Config::new(&chosen, &|name| self.embedding.environment.get(name).filter(|_| !is_off)))
    }
}
