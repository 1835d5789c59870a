//! The environment variables of OpenTelemetry. An empty one counts as unset. An invalid one too, with a warning.
//!
//! Source: the OpenTelemetry specification, "Environment Variable Specification".

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use percent_encoding::percent_decode_str;

/// The largest number of milliseconds. It also stands for no time limit.
pub(crate) const MILLISECONDS_MAX: u64 = (1 << 31) - 1;

/// The variables, and the warnings about them. Names lack their prefix `OTEL_`.
pub(crate) struct Variables<'v> {
    lookup: &'v dyn Fn(&str) -> Option<String>,
    warnings: RefCell<BTreeSet<String>>,
}

impl<'v> Variables<'v> {
    pub(crate) fn new(lookup: &'v dyn Fn(&str) -> Option<String>) -> Self {
        Self { lookup, warnings: RefCell::default() }
    }

    pub(crate) fn text(&self, name: &str) -> Option<String> {
        (self.lookup)(&format!("OTEL_{name}"))
            .map(|text| text.trim().to_owned())
            .filter(|text| !text.is_empty())
    }

    /// The value of a variable, if `parse` accepts it. The warning does not show it, because it may be a secret.
    pub(crate) fn read<T>(&self, name: &str, form: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let value = parse(&self.text(name)?);
        if value.is_none() {
            self.warnings.borrow_mut().insert(format!("OTEL_{name} is ignored, because it must be {form}"));
        }
        value
    }

    pub(crate) fn word(&self, name: &str, known: &[&'static str]) -> Option<&'static str> {
        let find = |text: &str| known.iter().copied().find(|word| word.eq_ignore_ascii_case(text));
        self.read(name, &known.join(" or "), find)
    }

    /// Whether a list of words has `wanted`, the only one beside `none` that a node supports. By default it has.
    pub(crate) fn lists(&self, name: &str, wanted: &str) -> bool {
        let has = |text: &str, word| text.split(',').any(|one| one.trim().eq_ignore_ascii_case(word));
        let parse = |text: &str| has(text, wanted).then_some(true).or(has(text, "none").then_some(false));
        self.read(name, &format!("{wanted} or none"), parse).unwrap_or(true)
    }

    pub(crate) fn number<T>(&self, name: &str, range: &RangeInclusive<T>) -> Option<T>
    where
        T: FromStr + PartialOrd + std::fmt::Display,
    {
        let form = format!("a number from {} to {}", range.start(), range.end());
        self.read(name, &form, |text| text.parse().ok().filter(|number| range.contains(number)))
    }

    /// A time limit, in which 0 means none.
    pub(crate) fn timeout(&self, name: &str) -> Option<Duration> {
        let ms = self.number(name, &(0..=MILLISECONDS_MAX))?;
        Some(Duration::from_millis(if ms == 0 { MILLISECONDS_MAX } else { ms }))
    }

    /// A list of pairs with percent-encoding. One bad pair makes the whole list invalid.
    pub(crate) fn pairs<T>(&self, name: &str, convert: impl Fn(&str, &str) -> Option<T>) -> Option<Vec<T>> {
        let pair = |text: &str| {
            let (key, value) = text.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
            let [key, value] = [key, value].map(|part| percent_decode_str(part.trim()).decode_utf8().ok());
            convert(&key?, &value?)
        };
        let parse = |text: &str| text.split(',').filter(|part| !part.trim().is_empty()).map(pair).collect();
        self.read(name, "a list such as a=1,b=2", parse)
    }

    pub(crate) fn into_warnings(self) -> Vec<String> {
        self.warnings.into_inner().into_iter().collect()
    }
}
