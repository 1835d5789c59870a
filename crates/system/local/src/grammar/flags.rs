//! A grammar as the parser of a flag.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, TypedValueParser};

use super::{Grammar, SWITCH};

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Grammar<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &clap::Command,
        flag: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<T, clap::Error> {
        self.read.parse_ref(command, flag, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let words = ["true", "false"].map(PossibleValue::new);
        (self.placeholder == SWITCH.placeholder).then(|| Box::new(words.into_iter()) as _)
    }
}
