//! The sources of settings: flags, the environment and the configuration file.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Args};
use serde::Serialize;
use slipring_security::read_small_text;
use slipring_telemetry::{Collector, INTERVALS_MS, SHARES};

use super::{Layer, Settings, is_name};

/// The largest configuration file. The parser refuses more than 80 levels.
const FILE_BYTES_MAX: usize = 256 * 1024;

/// The settings that some tools and platforms have in variables of their own, with these variables.
const OTHER_VARIABLES: [(&str, &str); 7] = [
    ("name", "NODE_NAME"),
    ("join", "PEER"),
    ("redis_port", "PORT"),
    ("http_port", "HTTP_PORT"),
    ("otlp", "OTEL_EXPORTER_OTLP_ENDPOINT"),
    ("otlp_interval_ms", "OTEL_METRIC_EXPORT_INTERVAL"),
    ("trace_share", "OTEL_TRACES_SAMPLER_ARG"),
];

impl Layer {
    /// Adds the variables of other tools where the layer has no setting. Ignores a value of another form, because other
    /// programs use these names too. Returns the settings that it has added.
    fn add_others(&mut self) -> Vec<(&'static str, &'static str)> {
        let mut added = Vec::new();
        for (setting, variable) in OTHER_VARIABLES {
            let Some(value) = std::env::var(variable).ok().filter(|value| !value.is_empty()) else {
                continue;
            };
            let is_added = match setting {
                "name" => add(&mut self.name, Some(value).filter(|name| is_name(name))),
                "join" => add(&mut self.join, Some(vec![value])),
                "redis_port" => add(&mut self.redis_port, value.parse().ok()),
                "otlp" => add(&mut self.otlp, Some(value).filter(|url| url.parse::<Collector>().is_ok())),
                "otlp_interval_ms" => {
                    add(&mut self.otlp_interval_ms, value.parse().ok().filter(|ms| INTERVALS_MS.contains(ms)))
                }
                "trace_share" => {
                    add(&mut self.trace_share, value.parse().ok().filter(|share| SHARES.contains(share)))
                }
                _ => add(&mut self.http_port, value.parse().ok()),
            };
            added.extend(is_added.then_some((setting, variable)));
        }
        added
    }
}

/// Sets a missing setting. Returns whether it was missing.
fn add<T>(setting: &mut Option<T>, value: Option<T>) -> bool {
    let is_added = setting.is_none() && value.is_some();
    if is_added {
        *setting = value;
    }
    is_added
}

/// A setting, its value and its source.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Origin {
    pub(crate) name: &'static str,
    pub(crate) value: serde_json::Value,
    pub(crate) source: &'static str,
    pub(crate) help: &'static str,
}

/// The flags of a command that needs all settings.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Sources {
    /// A TOML file with settings. Names are those of the flags, with underscores.
    #[arg(long, env = "SLIPRING_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    layer: Layer,
    #[command(flatten)]
    verbosity: Verbosity,
}

/// Short flags for the log filter.
#[derive(Args, Clone, Copy, Debug, Default)]
struct Verbosity {
    /// Log more: -v for details, -vv for each step. Replaces --log.
    #[arg(short, action = ArgAction::Count)]
    verbose: u8,
    /// Log only warnings and errors. Replaces --log.
    #[arg(short, conflicts_with = "verbose")]
    quiet: bool,
}

impl Verbosity {
    fn filter(self) -> Option<&'static str> {
        match self.verbose {
            0 => self.quiet.then_some("warn,openraft=error"),
            1 => Some("info,slipring=debug,openraft=error"),
            _ => Some("debug,slipring=trace,openraft=info"),
        }
    }
}

impl Sources {
    /// Adds an address to those of --join. As --join itself, it replaces those of the environment.
    pub(crate) fn joining(mut self, address: String, matches: &ArgMatches) -> Self {
        if matches.value_source("join") == Some(ValueSource::EnvVariable) {
            self.layer.join = None;
        }
        self.layer.join.get_or_insert_default().insert(0, address);
        self
    }

    /// The effective settings, after validation.
    pub(crate) fn settings(self, matches: &ArgMatches) -> anyhow::Result<(Settings, Vec<Origin>)> {
        let (settings, origins) = self.resolved(matches)?;
        settings.validate()?;
        Ok((settings, origins))
    }

    fn resolved(self, matches: &ArgMatches) -> anyhow::Result<(Settings, Vec<Origin>)> {
        let mut file = self.config.as_deref().map_or_else(|| Ok(Layer::default()), read_file)?;
        let others = file.add_others();
        let (mut settings, mut origins) = self.layer.resolve(file, matches);
        for (setting, variable) in others {
            let added = origins.iter_mut().filter(|origin| origin.name == setting && origin.source == "file");
            added.for_each(|origin| origin.source = variable);
        }
        if let Some(filter) = self.verbosity.filter() {
            settings.log = filter.to_owned();
            let log = origins.iter_mut().filter(|origin| origin.name == "log");
            log.for_each(|origin| (origin.value, origin.source) = (filter.into(), "flag"));
        }
        Ok((settings, origins))
    }
}

/// The flags of a command that needs only the data directory.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Place {
    /// The node's data directory.
    #[arg(long, env = "SLIPRING_DATA")]
    data: Option<PathBuf>,
    /// The file with the key of an encrypted data directory.
    #[arg(long, env = "SLIPRING_DISK_KEY_FILE", value_name = "FILE")]
    disk_key_file: Option<PathBuf>,
    /// The TOML file with the node's settings, which may contain the data directory.
    #[arg(long, env = "SLIPRING_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
}

impl Place {
    /// The settings from the file and these flags. They are not validated, because flags that the node starts with may
    /// be missing.
    pub(crate) fn settings(self, matches: &ArgMatches) -> anyhow::Result<Settings> {
        let layer = Layer { data: self.data, disk_key_file: self.disk_key_file, ..Layer::default() };
        Ok(Sources { config: self.config, layer, ..Sources::default() }.resolved(matches)?.0)
    }
}

fn read_file(path: &Path) -> anyhow::Result<Layer> {
    let place = path.display();
    let text = read_small_text(path, FILE_BYTES_MAX)
        .with_context(|| format!("cannot read the configuration file {place}"))?;
    let file = toml::Deserializer::parse(&text)
        .with_context(|| format!("the configuration file {place} is not valid TOML"))?;
    serde_path_to_error::deserialize(file)
        .map_err(|error| anyhow::anyhow!("{place}: {}: {}", error.path(), error.inner().to_string().trim()))
}
