//! The sources of settings: flags, the environment and the configuration file.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Args};
use slipring_client::grammar::{FILE, FOLDER};

use super::list::Layer;
use super::{Origin, Settings, file, profiles, variables};

/// The flags of a command that needs all settings.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Sources {
    /// A TOML file with settings, whose names are those of the flags. Or a redis.conf.
    #[arg(long, env = "SLIPRING_CONFIG", value_name = "FILE", value_parser = FILE, hide_short_help = true)]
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
    #[arg(short, action = ArgAction::Count, hide_short_help = true)]
    verbose: u8,
    /// Log only warnings and errors. Replaces --log.
    #[arg(short, conflicts_with = "verbose", hide_short_help = true)]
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
        settings.validate().map_err(|error| Origin::blame(&origins, error))?;
        Ok((settings, origins))
    }

    fn resolved(self, matches: &ArgMatches) -> anyhow::Result<(Settings, Vec<Origin>)> {
        let file::Content { layer: mut file, places: mut lines, mut redis_conf } =
            self.config.as_deref().map(file::read).transpose()?.unwrap_or_default();
        if self.layer.has("redis_port") {
            redis_conf.override_port();
        }
        let others = variables::add_others(&self.layer, &mut file);
        let of_profile = profiles::add(&self.layer, &mut file);
        let (mut settings, mut origins) = self.layer.resolve(file, matches);
        for origin in origins.iter_mut().filter(|origin| origin.source == "file") {
            match others.iter().find(|(setting, _)| *setting == origin.name) {
                Some((_, variable)) => (origin.source, origin.place) = (variable, (*variable).to_owned()),
                None if of_profile.contains(&origin.name) => {
                    origin.source = "profile";
                    origin.place = format!("the profile {}", settings.profile);
                }
                None => origin.place = lines.remove(origin.name).unwrap_or_default(),
            }
        }
        settings.redis_conf = redis_conf;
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
    #[arg(long, env = "SLIPRING_DATA", value_parser = FOLDER)]
    data: Option<PathBuf>,
    /// The file with the key of an encrypted data directory.
    #[arg(long, env = "SLIPRING_DISK_KEY_FILE", value_name = "FILE", value_parser = FILE)]
    disk_key_file: Option<PathBuf>,
    /// The file with the node's settings, which may contain the data directory.
    #[arg(long, env = "SLIPRING_CONFIG", value_name = "FILE", value_parser = FILE)]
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
