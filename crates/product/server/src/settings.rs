//! The flags of the settings. The library has their list, and merges them with the other sources.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use slipring_client::grammar::{FILE, FOLDER};
use slipring_core::Builder;
use slipring_core::host::{self, Arguments, Launch, SETTINGS, Setting, Settings};

/// The first password of the user `default`, for a container without files. It has no flag, because others can read arguments.
const INITIAL_PASSWORD: &str = "SLIPRING_INITIAL_PASSWORD";

/// Adds the services and the settings of a program that runs this command line.
pub type Program = Box<dyn FnOnce(Builder) -> Builder>;

/// The flags of a command that needs all settings.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Sources {
    /// A TOML file with settings, whose names are those of the flags. Or a redis.conf.
    #[arg(long, env = "SLIPRING_CONFIG", value_name = "FILE", value_parser = FILE, hide_short_help = true)]
    config: Option<PathBuf>,
    /// The address of the node's pod. If it is an IPv6 address, `--bind 0.0.0.0` means `--bind ::`.
    #[arg(long, env = "SLIPRING_POD_IP", value_name = "IP", hide_short_help = true)]
    pod_ip: Option<IpAddr>,
    #[command(flatten)]
    flags: Flags,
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

/// The settings that flags and their variables contain, by name.
#[derive(Clone, Debug, Default)]
struct Flags(BTreeMap<&'static str, Given>);

#[derive(Clone, Default)]
struct Given {
    texts: Vec<String>,
    is_variable: bool,
}

impl std::fmt::Debug for Given {
    /// A value may be a token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Given").finish_non_exhaustive()
    }
}

fn flag(setting: &Setting) -> Arg {
    let flag = Arg::new(setting.name)
        .long(&*setting.name.replace('_', "-").leak())
        .env(setting.variable)
        .value_parser(setting.grammar.clone())
        .value_name(setting.grammar.placeholder)
        .value_delimiter(setting.delimiter())
        .action(if setting.is_list() { ArgAction::Append } else { ArgAction::Set })
        .help_heading(setting.group)
        .help(setting.help())
        .hide_short_help(true);
    if setting.is_switch() { flag.num_args(0..=1).default_missing_value("true") } else { flag }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        command.args(SETTINGS.iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for Setting { name, .. } in SETTINGS {
            if let Some(texts) = matches.get_many::<String>(name) {
                let is_variable = matches.value_source(name) == Some(ValueSource::EnvVariable);
                self.0.insert(name, Given { texts: texts.cloned().collect(), is_variable });
            }
        }
        Ok(())
    }
}

impl Sources {
    /// Adds an address to those of --join. As --join itself, it replaces those of the environment.
    pub(crate) fn joining(mut self, address: String) -> Self {
        let join = self.flags.0.entry("join").or_default();
        if join.is_variable {
            *join = Given::default();
        }
        join.texts.insert(0, address);
        self
    }

    /// The node of these settings, after validation.
    pub(crate) fn launch(mut self, program: Program) -> anyhow::Result<Launch> {
        // A manifest cannot know the family of its cluster, and `::` fails on a kernel without IPv6.
        if self.pod_ip.is_some_and(|ip| ip.is_ipv6())
            && let Some(bind) = self.flags.0.get_mut("bind")
            && bind.texts == ["0.0.0.0"]
        {
            bind.texts = vec!["::".to_owned()];
        }
        let mut arguments = Arguments::default();
        if let Some(path) = self.config {
            arguments.file(path);
        }
        for (name, given) in &self.flags.0 {
            match given.is_variable {
                true => arguments.variable(name, &given.texts),
                false => arguments.flag(name, &given.texts),
            }
        }
        if let Some(filter) = self.verbosity.filter() {
            arguments.flag("log", &[filter.to_owned()]);
        }
        let mut builder = arguments.builder();
        // Unlike other variables, an empty one is an error: the node would be open, although it seems protected.
        if let Some(password) = std::env::var_os(INITIAL_PASSWORD) {
            let Some(password) = password.to_str().filter(|password| !password.is_empty()) else {
                anyhow::bail!("{INITIAL_PASSWORD} is empty or no text; set it to a password, or unset it");
            };
            builder = builder.password(password);
        }
        Launch::read(program(builder))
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
    pub(crate) fn settings(self, program: Program) -> anyhow::Result<Settings> {
        let mut arguments = Arguments::default();
        if let Some(path) = self.config {
            arguments.file(path);
        }
        for (name, path) in [("data", self.data), ("disk_key_file", self.disk_key_file)] {
            if let Some(path) = path {
                arguments.flag(name, &[path.display().to_string()]);
            }
        }
        host::unchecked_settings(&program(arguments.builder()))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Probe {
        #[command(flatten)]
        sources: Sources,
    }

    fn settings_of(sources: Sources, program: Program) -> Settings {
        sources.launch(program).expect("settings").settings().clone()
    }

    fn resolve(arguments: &[&str]) -> Settings {
        settings_of(Probe::parse_from(arguments).sources, Box::new(|builder| builder))
    }

    fn origin(settings: &Settings, name: &str) -> &'static str {
        settings.origins().iter().find(|origin| origin.name == name).expect("a setting").source
    }

    #[test]
    fn flag_without_a_value_is_on() {
        let spare = |arguments: &[&str]| resolve(arguments).spare;
        assert!(spare(&["x", "--spare"]) && spare(&["x", "--spare", "true", "--zone", "a"]));
        assert!(spare(&["x", "--spare", "--zone", "a"]) && !spare(&["x", "--spare", "false"]));
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "spare = true\n").expect("written");
        let path = file.path().display().to_string();
        assert!(spare(&["x", "--config", &path]) && !spare(&["x", "--config", &path, "--spare", "false"]));
        let settings = resolve(&["x", "--spare", "--insecure"]);
        assert!(settings.insecure && settings.spare);
        assert_eq!(["spare", "insecure"].map(|name| origin(&settings, name)), ["flag", "flag"]);
    }

    #[test]
    fn lists_are_repeated_and_only_some_have_commas() {
        let settings =
            resolve(&["x", "--join", "a:1,b:2", "--join", "c:3", "--http-host", "d,e", "--http-host", "f"]);
        assert_eq!(settings.join, ["a:1,b:2", "c:3"]);
        assert_eq!(settings.http_host, ["d", "e", "f"]);
    }

    #[test]
    fn wrong_value_is_an_error_of_the_arguments() {
        let error = Probe::try_parse_from(["x", "--expect", "0"]).err().expect("refused");
        assert!(error.to_string().contains("1 to 1000"), "{error}");
    }

    #[test]
    fn log_has_three_more_levels() {
        let settings = resolve(&["x"]);
        assert_eq!((settings.log.as_str(), origin(&settings, "log")), ("info,openraft=error", "default"));
        for (flag, part) in [("-q", "warn"), ("-v", "slipring=debug"), ("-vv", "slipring=trace")] {
            let settings = resolve(&["x", "--log", "error", flag]);
            assert!(
                settings.log.contains(part) && origin(&settings, "log") == "flag",
                "{flag}: {}",
                settings.log
            );
        }
    }

    #[test]
    fn address_to_join_comes_before_others() {
        let sources = Probe::parse_from(["x", "--join", "b:2"]).sources.joining("a:1".to_owned());
        assert_eq!(settings_of(sources, Box::new(|builder| builder)).join, ["a:1", "b:2"]);
    }

    #[test]
    fn flag_overrides_the_program() {
        let sources = Probe::parse_from(["x", "--zone", "b"]).sources;
        let settings = settings_of(sources, Box::new(|builder| builder.set("zone", "a").set("name", "one")));
        assert_eq!([&settings.zone, &settings.name], ["b", "one"]);
        assert_eq!(["zone", "name"].map(|name| origin(&settings, name)), ["flag", "program"]);
    }
}
