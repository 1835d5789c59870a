//! The description of a setting, values that need a type of their own, and the origin of a value.

use std::num::NonZeroU32;

use serde::Serialize;
use serde_json::Value;
use slipring_input::{Problem, number};
use slipring_local::grammar::{Grammar, PORT};
use slipring_model::limits;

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

/// The lists whose elements may also be written with commas between them.
const COMMA_LISTS: [&str; 3] = ["s3_domain", "http_host", "http_origin"];

/// The description of a setting, from which a command line makes its flag.
pub struct Setting {
    /// The name, with underscores.
    pub name: &'static str,
    /// The environment variable.
    pub variable: &'static str,
    /// The heading in the help.
    pub group: &'static str,
    /// Checks a value, and returns it unchanged.
    pub grammar: Grammar<String>,
    pub(super) type_name: &'static str,
    pub(super) describe: fn() -> String,
}

impl Setting {
    /// The meaning and the default.
    #[must_use]
    pub fn help(&self) -> String {
        (self.describe)()
    }

    /// Whether the setting is on or off.
    #[must_use]
    pub fn is_switch(&self) -> bool {
        self.type_name == "bool"
    }

    /// Whether the setting may be repeated.
    #[must_use]
    pub fn is_list(&self) -> bool {
        self.type_name.starts_with("Vec")
    }

    /// The character between several elements in one value, if the setting has one.
    #[must_use]
    pub fn delimiter(&self) -> Option<char> {
        COMMA_LISTS.contains(&self.name).then_some(',')
    }

    /// The elements in one value.
    pub(super) fn elements(&self, text: &str) -> Vec<String> {
        text.split(|letter| Some(letter) == self.delimiter()).map(str::to_owned).collect()
    }
}

/// A token. It is never printed.
#[derive(Clone, Default)]
pub struct TokenText(pub(crate) String);

/// The number of nodes that start together, if set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Expected(pub Option<NonZeroU32>);

/// A port, if it is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct OptionalPort(pub(crate) Option<u16>);

/// A setting, its value and its source.
#[derive(Clone, Debug, Serialize)]
pub struct Origin {
    /// The name of the setting.
    pub name: &'static str,
    /// Its value, without secrets.
    pub value: Value,
    /// `default`, `flag`, `file`, `program`, `profile`, or the name of a variable.
    pub source: &'static str,
    /// Its meaning.
    pub help: &'static str,
    group: &'static str,
    pub(super) variable: &'static str,
    /// The source for an error: a flag, a variable, a line of the file, or a method. Empty for a default.
    #[serde(skip)]
    pub(super) place: String,
}

impl Origin {
    /// The origin of a default.
    pub(super) fn new([name, variable, group, help]: [&'static str; 4], value: &impl Serialize) -> Self {
        let value = without_passwords(serde_json::to_value(value).expect("settings are plain data"));
        Self { name, value, source: "default", help: help.trim(), group, variable, place: String::new() }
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
