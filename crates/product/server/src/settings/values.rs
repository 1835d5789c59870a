//! Values of settings that need a type of their own, and the origin of a value.

use std::num::NonZeroU32;

use clap::ArgMatches;
use clap::parser::ValueSource;
use serde::Serialize;
use serde_json::Value;
use slipring_client::grammar::{Grammar, PORT};
use slipring_input::{Problem, number};
use slipring_model::limits;
use slipring_node::SettingError;

pub(super) const TOKEN: Grammar<TokenText> =
    Grammar { placeholder: "TOKEN", read: |text| Ok(TokenText(text.trim().to_owned())) };
pub(super) const OPTIONAL_PORT: Grammar<OptionalPort> =
    Grammar { placeholder: PORT.placeholder, read: |text| Ok(OptionalPort(Some((PORT.read)(text)?))) };
pub(super) const EXPECTED: Grammar<Expected> = Grammar {
    placeholder: "NUMBER",
    read: |text| {
        const _: () = assert!(limits::NODES_MAX == 1_000, "the error names the limit");
        let nodes = number::parse(text).ok().filter(|nodes: &u32| *nodes as usize <= limits::NODES_MAX);
        nodes.and_then(NonZeroU32::new).map(|nodes| Expected(Some(nodes))).ok_or("must be 1 to 1000")
    },
};

/// A token. It is never printed.
#[derive(Clone, Default)]
pub(crate) struct TokenText(pub(crate) String);

/// The number of nodes that start together, if set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct Expected(pub(crate) Option<NonZeroU32>);

/// A port, if it is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct OptionalPort(pub(crate) Option<u16>);

/// A setting, its value and its source.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Origin {
    pub(crate) name: &'static str,
    pub(crate) value: Value,
    /// `default`, `flag`, `file`, `profile`, or the name of a variable.
    pub(crate) source: &'static str,
    pub(crate) help: &'static str,
    group: &'static str,
    variable: &'static str,
    /// The source for an error: a flag, a variable, or a line of the file. Empty for a default.
    #[serde(skip)]
    pub(super) place: String,
}

impl Origin {
    /// `matches` are present if a flag or a variable has set the value.
    pub(super) fn new(
        [name, variable, group, help]: [&'static str; 4],
        value: &impl Serialize,
        (matches, is_in_file): (Option<&ArgMatches>, bool),
    ) -> Self {
        let (source, place) = match matches.map(|matches| matches.value_source(name)) {
            Some(Some(ValueSource::EnvVariable)) => (variable, variable.to_owned()),
            Some(_) => ("flag", format!("--{}", name.replace('_', "-"))),
            None => (if is_in_file { "file" } else { "default" }, String::new()),
        };
        let value = without_passwords(serde_json::to_value(value).expect("settings are plain data"));
        Self { name, value, source, help: help.trim(), group, variable, place }
    }

    /// Adds the source to an error that concerns one setting.
    pub(crate) fn blame(origins: &[Self], error: anyhow::Error) -> anyhow::Error {
        let name = error.downcast_ref::<SettingError>().map(SettingError::name);
        match origins.iter().find(|origin| Some(origin.name) == name && !origin.place.is_empty()) {
            Some(origin) => anyhow::anyhow!("{error:#} (set by {})", origin.place),
            None => error,
        }
    }
}

/// A start refuses a URL with a password, but `slipring config` shows the settings in any case.
fn without_passwords(value: Value) -> Value {
    match value {
        Value::String(text) => slipring_discovery::without_password(&text).into(),
        Value::Array(elements) => elements.into_iter().map(without_passwords).collect(),
        other => other,
    }
}

/// The value of a setting: one element, or a list of them.
pub(super) trait Gathered<E>: Sized {
    fn of(elements: Vec<E>) -> Option<Self>;
}

impl<E> Gathered<E> for E {
    fn of(elements: Vec<E>) -> Option<Self> {
        <[E; 1]>::try_from(elements).ok().map(|[one]| one)
    }
}

impl<E> Gathered<E> for Vec<E> {
    fn of(elements: Vec<E>) -> Option<Self> {
        Some(elements)
    }
}

/// Reads the value of a setting.
pub(super) fn gather<E, T: Gathered<E>>(
    read: fn(&str) -> Result<E, Problem>,
    texts: &[String],
) -> Result<T, Problem> {
    T::of(texts.iter().map(|text| read(text)).collect::<Result<_, _>>()?)
        .ok_or("must be one value, not a list")
}

/// The help of a setting. It has the default, unless that means "none", which the help explains.
pub(super) fn with_default<T: Serialize>(help: &str, default: &T) -> String {
    let help = help.trim();
    match serde_json::to_value(default).expect("settings are plain data") {
        Value::Number(number) if number.as_f64() != Some(0.0) => format!("{help} [default: {number}]"),
        Value::String(text) if !["", "0"].contains(&text.as_str()) => format!("{help} [default: {text}]"),
        _ => help.to_owned(),
    }
}

impl std::fmt::Debug for TokenText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "" } else { "(secret)" })
    }
}

impl Serialize for TokenText {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{self:?}"))
    }
}
